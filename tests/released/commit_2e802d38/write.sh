#!/usr/bin/env bash
# Regenerates the archives of tests/fixtures/thalweg-2e802d38/: builds write.rs and the programs of commit b1bcdb67 in a copy of this
# release, and runs them.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
commit=${commit:-2e802d38} # later releases that run the same programs set it
commit=$commit "$here/../commit_b1bcdb67/write.sh" "$@"

write_fixtures() {
    cp "$here/write.rs" examples/spool.rs &&
        cargo run --locked --package thalweg --features simulation --example spool -- "$1"
}
source "$here/../regenerate.sh"
