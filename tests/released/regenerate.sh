# Sourced by the write.sh of a release, which sets $commit and defines write_fixtures. That function runs in a copy of the commit,
# and writes the directories to $1. Each becomes one archive.
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
out=${1:-$root/tests/fixtures/thalweg-$commit}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

git -C "$root" archive "$commit" | tar -x -C "$work"
(cd "$work" && write_fixtures "$work/written")

"$root/tests/released/pack.sh" "$work/written" "$out"
