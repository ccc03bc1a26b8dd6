#!/usr/bin/env bash
# Regenerates the archives of tests/fixtures/thalweg-b1bcdb67/: builds the previous release's program and write.rs in a copy of that
# commit, and runs them.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
commit=${commit:-b1bcdb67} # later releases that run the same programs set it

write_fixtures() {
    mkdir examples/write &&
        cp "$here/../commit_e2b94075/write.rs" examples/write/main.rs &&
        cp "$here/../commit_58814e4d/write.rs" examples/write/earlier.rs &&
        cp "$here/write.rs" examples/retries.rs &&
        cargo run --locked --package thalweg --features cron,simulation --example write -- "$1" &&
        cargo run --locked --package thalweg --features cron,simulation --example retries -- "$1"
}
source "$here/../regenerate.sh"
