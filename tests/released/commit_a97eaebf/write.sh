#!/usr/bin/env bash
# Regenerates the archives of tests/fixtures/thalweg-a97eaebf/: builds the programs of commit b1bcdb67 in a copy of this release, and
# runs them.
#   write.sh [OUT_DIR]
commit=a97eaebf exec "$(dirname "${BASH_SOURCE[0]}")/../commit_b1bcdb67/write.sh" "$@"
