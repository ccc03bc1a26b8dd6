#!/usr/bin/env bash
# Stores each subdirectory of FROM as TO/<name>.tar.gz. Equal contents give equal archives. Needs GNU tar.
#   pack.sh FROM TO
set -euo pipefail
shopt -s dotglob failglob
export LC_ALL=C
mkdir -p "$2"
for dir in "$1"/*/; do
    (
        cd "$dir"
        # The lists come first, so that a test reads one without decompressing the directories.
        files=() directories=()
        for entry in *; do
            if [ -d "$entry" ]; then directories+=("$entry"); else files+=("$entry"); fi
        done
        tar --create --format=gnu --sort=name --hard-dereference --mtime=@0 --owner=0 --group=0 --numeric-owner \
            --mode=u=rwX,go=rX -- "${files[@]}" "${directories[@]}"
    ) | gzip -9 --no-name >"$2/$(basename "$dir").tar.gz"
done
