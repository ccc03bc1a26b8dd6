# shellcheck shell=bash
# The steps of a long run, most of which need a build of their own, and those of a release.

# Long. The library's whole suite again, with what Windows has: files by their paths, and no maps. The searches have the gate's sizes,
# or run their samples if the step is asked for without THALWEG_LONG. Other steps run the soak tests and the long sizes.
portable() {
    local -x CARGO_TARGET_DIR=$target_dir/portable RUSTFLAGS="--cfg thalweg_portable" THALWEG_FULL=$long THALWEG_LONG=''
    cargo build "${shared[@]}" --profile test --example quickstart --example graceful_shutdown # tests start them
    # `server` runs in the step `tests`. `loom` does not use the file layer.
    local suites
    suites=$(targets test thalweg thalweg-long-tests | grep -vxE -- '--test=(server|loom)')
    # shellcheck disable=SC2086 # a list of arguments
    run_tests cargo test "${shared[@]}" --no-fail-fast --lib $suites
    run_tests cargo test "${shared[@]}" --doc
}

# Long. The README's commands as a user runs them: with the default features, no optimisation, and samples of the searches.
default_features() {
    local -x CARGO_TARGET_DIR=$target_dir/default RUSTC_WORKSPACE_WRAPPER='' THALWEG_FULL='' THALWEG_LONG=''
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

# Long. The simulation, or the focused test that a fault names, must find each planted fault.
controls() {
    has_python || return 0
    RUSTC_WORKSPACE_WRAPPER='' python3 tests/long/simulation/controls
}

# Long. The same for the build that applications have.
release_instructions() {
    has_valgrind || return 0
    RUSTC_WORKSPACE_WRAPPER='' nice -n 19 cargo bench --locked --package thalweg-instructions
}

# Long. The library is type-checked for macOS and Windows, and with THALWEG_LONG also its tests and examples, and macOS on Intel.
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
    if git diff HEAD -- .ci/searched.jsonl | grep '^-.*"failure"'; then
        echo "this commit's ledger has a failure; remove it in the commit that fixes it"
        return 1
    fi
    .ci/search --check
}
