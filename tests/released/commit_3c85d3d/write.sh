#!/usr/bin/env bash
# Regenerates tests/fixtures/thalweg-3c85d3d/: builds write.rs in a copy of that commit, and runs it. Needs a C compiler.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../../.." && pwd)
commit=3c85d3d
out=${1:-$root/tests/fixtures/thalweg-$commit}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

git -C "$root" archive "$commit" | tar -x -C "$work"
# As an example of the command's package, the program has the server and the tests' protocol client.
mkdir "$work/cli/examples/write"
cp "$here/write.rs" "$work/cli/examples/write/main.rs"
cp "$work/cli/tests/server/wire.rs" "$work/cli/examples/write/"
cargo run --locked --manifest-path "$work/Cargo.toml" --profile test --package thalweg-cli --example write -- "$work/written"

mkdir -p "$out"
rm -rf "${out:?}"/*/
cp -r "$work/written"/* "$out"
# Binary files: no line-end conversion.
echo '* -text' >"$out/.gitattributes"
