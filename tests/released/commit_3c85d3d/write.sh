#!/usr/bin/env bash
# Regenerates tests/fixtures/thalweg-3c85d3d/: builds write.rs in a copy of that commit, and runs it. Needs a C compiler.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
commit=3c85d3d

# As an example of the command's package, the program has the server and the tests' protocol client.
write_fixtures() {
    mkdir cli/examples/write &&
        cp "$here/write.rs" cli/examples/write/main.rs &&
        cp cli/tests/server/wire.rs cli/examples/write/ &&
        cargo run --locked --profile test --package thalweg-cli --example write -- "$1"
}
source "$here/../regenerate.sh"
