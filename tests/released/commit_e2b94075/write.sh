#!/usr/bin/env bash
# Regenerates the archives of tests/fixtures/thalweg-e2b94075/: builds write.rs in a copy of that commit, and runs it.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
commit=e2b94075

write_fixtures() {
    mkdir examples/write &&
        cp "$here/write.rs" examples/write/main.rs &&
        cp "$here/../commit_58814e4d/write.rs" examples/write/earlier.rs &&
        cargo run --locked --package thalweg --features cron,simulation --example write -- "$1"
}
source "$here/../regenerate.sh"
