#!/usr/bin/env bash
# Regenerates the archives of tests/fixtures/thalweg-b18ebf37/: builds write.rs and the programs of commit 2e802d38 in a copy of this
# release, and runs them.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
commit=b18ebf37
commit=$commit "$here/../commit_2e802d38/write.sh" "$@"

write_fixtures() {
    cp "$here/write.rs" examples/readers.rs &&
        cargo run --locked --package thalweg --features cron,simulation --example readers -- "$1"
}
source "$here/../regenerate.sh"
