# shellcheck shell=bash
# The steps of a long run, most of which need a build of their own, and those of a release.

# Long. The library's suite again, with what Windows has: files by their paths, and no maps. The tests have the gate's sizes,
# or run their samples if the step is asked for without THALWEG_LONG. The last two suites always do; `.ci/search` gives them fresh seeds.
portable() {
    local -x CARGO_TARGET_DIR=$target_dir/portable RUSTC_WORKSPACE_WRAPPER=$root/.ci/portable THALWEG_FULL=$long THALWEG_LONG=''
    copy_dependencies
    cargo build "${shared[@]}" --profile test --example quickstart --example graceful_shutdown # tests start them
    cargo test "${shared[@]}" --no-run --test=searches --test=simulation
    # `server` runs in the step `tests`. `loom` and `repository` do not use the file layer.
    local suites
    suites=$(targets test thalweg | grep -vxE -- '--test=(server|repository)')
    # shellcheck disable=SC2086 # a list of arguments
    THALWEG_KAFKA_CACHE=$scratch run_tests cargo test "${shared[@]}" --no-fail-fast --lib $suites
    grep -q 'this platform has no maps' "$scratch/tests" || { echo "these tests have run on the native file layer"; return 1; }
    run_tests cargo test "${shared[@]}" --doc
    kafka_reads_example # in place of the comparisons that need Kafka's jars, which the empty cache has turned off
    THALWEG_FULL='' run_tests cargo test "${shared[@]}" --test=searches
    THALWEG_FULL='' simulation
}

# Copies the compiled dependencies of the step `build`. A build in its directory would keep the other rows waiting for cargo's lock.
copy_dependencies() {
    local -r from=$target_dir/debug/build to=$CARGO_TARGET_DIR/debug/build
    if [ ! -d "$from" ] || [ -d "$to" ]; then return 0; fi
    rm -rf "$to.partial" # cargo would trust a truncated file
    mkdir -p "$to.partial"
    find "$from" -mindepth 1 -maxdepth 1 ! -name 'thalweg*' -print0 | xargs -0 -r cp -Rp -t "$to.partial"
    mv "$to.partial" "$to"
}

# Long. The README's commands as a user runs them: with the default features, no optimisation, samples of the searches, and no Kafka.
default_features() {
    local -x CARGO_TARGET_DIR=$target_dir/default RUSTC_WORKSPACE_WRAPPER='' THALWEG_FULL='' THALWEG_LONG='' THALWEG_KAFKA_CACHE=$scratch
    (cd "$scratch" && cargo run -p thalweg-quickstart --example quickstart --manifest-path "$root/Cargo.toml")
    run_tests cargo test
    cargo test-slow --no-run
    # Of the slow suites, only the modules that ask which codecs a build has depend on these features.
    local modules
    modules=$(cd tests/engine && grep -rlF 'is_supported()' -- * | sed -E 's|(/mod)?\.rs$|/|; s|/|::|g')
    # shellcheck disable=SC2086 # a list of arguments
    run_tests cargo test --test=engine -- $modules
}

# Long. The comparison with other engines.
peers() {
    has_c_compiler || return 0
    CARGO_TARGET_DIR=$target_dir/default RUSTC_WORKSPACE_WRAPPER='' run_tests cargo test --locked --package thalweg-peers
}

# Long. The simulation, or the focused test that a fault names, must find each planted fault. The step shares the dependencies of
# `default_features`. Cargo keeps their libraries apart, because the compiler wrappers differ.
controls() {
    has_python || return 0
    python3 tests/long/simulation/controls --profile=test --target-dir="$target_dir/default"
}

# Long. The instruction counts of the build that applications have.
release_instructions() {
    has_valgrind || return 0
    RUSTC_WORKSPACE_WRAPPER='' cargo bench --locked --package thalweg-instructions
}

# Long. The library is type-checked for macOS and Windows. THALWEG_LONG adds its tests and examples, and macOS on Intel.
systems() {
    RUSTC_WORKSPACE_WRAPPER='' nice -n 19 .ci/systems
}

# Long. A small test as a Windows program.
wine() {
    RUSTC_WORKSPACE_WRAPPER='' nice -n 19 .ci/wine "$scratch"
}

# Long. The same test on 64-bit ARM, in an emulator.
arm() {
    RUSTC_WORKSPACE_WRAPPER='' nice -n 19 .ci/cross arm
}

# Long. The same test and the unit tests of the system calls, with the C library of Alpine Linux.
musl() {
    RUSTC_WORKSPACE_WRAPPER='' nice -n 19 .ci/cross musl
}

# Release. These tests wait for minutes, and need a processor whenever they wake up.
cluster_soak() {
    has_c_compiler || return 0
    run_tests cargo test "${shared[@]}" --test=cluster -- --ignored queues::soak:: timeouts::
    grep -q ' 2 passed' "$scratch/tests"
}

# Release. These tests depend on exact timing, or on the unwritten data of other programs. So they run when all rows have ended.
idle_machine() {
    has_c_compiler || return 0
    local -x RUST_TEST_THREADS=1
    sync
    run_tests filtered_tests --test=simulation real_disk_keeps_all_promises
    THALWEG_KAFKA_GROUPS=1 run_tests filtered_tests --test=kafka live_kafka_reproduces_recorded_group_transcripts
    run_tests cargo test "${shared[@]}" --test=cluster -- --ignored queues::failover::
    grep -q ' 2 passed' "$scratch/tests"
}

# Release. The library's present source must have had enough search.
searched() {
    if git diff --no-color --no-ext-diff HEAD -- .ci/searched.jsonl | grep '^-.*"failure"'; then
        echo "this commit's ledger has a failure; remove it in the commit that fixes it"
        return 1
    fi
    .ci/search --check
}
