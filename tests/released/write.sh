#!/usr/bin/env bash
# Makes tests/fixtures/thalweg-<commit>/ anew: builds write.rs with that commit's version, in a directory of its own, and
# runs it. It needs prlimit, of util-linux.
#   write.sh [OUT_DIR]
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../.." && pwd)
commit=ddf2e0a
out=${1:-$root/tests/fixtures/thalweg-$commit}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/thalweg" "$work/write"
git -C "$root" archive "$commit" | tar -x -C "$work/thalweg"
cp "$work/thalweg/Cargo.lock" "$work/write/"
cat >"$work/write/Cargo.toml" <<END
[package]
name = "write"
version = "0.0.0"
edition = "2024"

[[bin]]
name = "write"
path = "$here/write.rs"

[dependencies]
thalweg = { path = "../thalweg", features = ["simulation", "zstd"] }
END
cargo run --manifest-path "$work/write/Cargo.toml" -- "$work/made" "$root/tests/fixtures/kafka-4.2.1-transactions"

"$here/pack.sh" "$work/made" "$out"
