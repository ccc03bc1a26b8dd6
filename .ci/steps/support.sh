# shellcheck shell=bash
# Functions that the steps share.

skip() { # REASON
    echo "skip: $*"
}

# Runs tests uncaptured, so that a test which cannot run here is seen and counted.
run_tests() { # COMMAND...
    TMPDIR=$(memory) RUST_TEST_NOCAPTURE=1 "$@" 2>&1 | tee "$scratch/tests" || repeat_panics "$scratch/tests"
}

# Prints the panics of the failed tests again, and fails. Uncaptured output otherwise buries them far above the summary.
repeat_panics() { # FILE
    local name
    for name in $(sed -n 's/^test \([^ ]*\) \.\.\. FAILED$/\1/p' "$1"); do
        grep -A 5 -F "thread '$name'" "$1" | cut -c 1-500 || true
    done
    return 1
}

# Runs the tests of one target that match the filters. Fails if a filter matches no test, which cargo would report as success.
filtered_tests() { # TARGET FILTER...
    local target=$1 names filter
    shift
    names=$(cargo test "${shared[@]}" --quiet "$target" -- --list --format terse) || return 1
    for filter; do
        grep -qF -- "$filter" <<<"$names" || { echo "no test of $target matches the filter $filter"; return 1; }
    done
    cargo test "${shared[@]}" "$target" -- "$@"
}

# A directory for tests that wait for no disk, if there are 4 GiB for it.
memory() {
    local free
    free=$(df --output=avail -k /dev/shm 2>/dev/null | tail -n 1) || free=0
    if [ "${free:-0}" -gt 4194304 ]; then echo /dev/shm; else echo "${TMPDIR:-/tmp}"; fi
}

targets() { # KIND PACKAGE...: prints cargo's arguments for all their targets of that kind, such as --test=engine
    local kind=$1
    shift
    { cargo build "${@/#/--package=}" "--$kind" 2>&1 || true; } | sed -n "s/^    \([a-z0-9_-]*\)$/--$kind=\1/p" | grep .
}

# The tests of replicas in S3 start this server on loopback, and skip themselves without it.
install_s3_server() {
    local prefix=$target_dir/minio
    if [ -n "${THALWEG_MINIO:-}" ] || ! command -v micromamba >/dev/null; then return 0; fi
    [ -x "$prefix/bin/minio" ] ||
        timeout 600 micromamba create -y -q -p "$prefix" -c conda-forge --override-channels minio-server=2025.01.20 >/dev/null 2>&1 ||
        return 0
    export THALWEG_MINIO=$prefix/bin/minio
}

# The tests of the web pages skip themselves without these.
install_browser() {
    if command -v chromedriver >/dev/null && [ -x /usr/sbin/nginx ]; then return 0; fi
    if ! command -v apt-get >/dev/null || [ "$(id -u)" -ne 0 ]; then return 0; fi
    local install=(timeout 600 apt-get install --yes --no-install-recommends chromium chromium-driver nginx-light openssl)
    local -x DEBIAN_FRONTEND=noninteractive
    { "${install[@]}" || { timeout 300 apt-get update && "${install[@]}"; }; } >"$scratch/browser" 2>&1 || tail -n 3 "$scratch/browser"
}

has_component() { # NAME: whether cargo has it; a skip if not
    if cargo "$1" --version >/dev/null 2>&1; then return 0; fi
    cargo --version >/dev/null || exit # a broken cargo fails the step
    skip "this toolchain has no cargo $1"
    return 1
}

has_python() { # a skip if not
    if python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; then return 0; fi
    skip "no Python 3.15 or newer to read the planted faults with"
    return 1
}

has_valgrind() { # a skip if not
    if command -v valgrind >/dev/null; then return 0; fi
    skip "no valgrind to count instructions with"
    return 1
}

has_c_compiler() { # a skip if not
    if command -v cc >/dev/null || [ -n "${CC:-}" ]; then return 0; fi
    skip "no C compiler, which the features zstd and server, the command and the outbox example need"
    return 1
}
