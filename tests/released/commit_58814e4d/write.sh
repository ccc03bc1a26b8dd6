#!/usr/bin/env bash
# Regenerates the directories of tests/fixtures/thalweg-58814e4d/: builds write.rs in a copy of that commit, and runs it.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
commit=58814e4d

write_fixtures() {
    cp "$here/write.rs" examples/write.rs &&
        cargo run --locked --package thalweg --features cron,simulation --example write -- "$1"
}
source "$here/../regenerate.sh"
