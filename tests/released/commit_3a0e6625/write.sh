#!/usr/bin/env bash
# Regenerates the archives of tests/fixtures/thalweg-3a0e6625/: builds the programs of commit b1bcdb67 in a copy of this release, and
# runs them.
#   write.sh [OUT_DIR]
commit=3a0e6625 exec "$(dirname "${BASH_SOURCE[0]}")/../commit_b1bcdb67/write.sh" "$@"
