# shellcheck shell=bash
# The ordinary steps that run the product.

# The README's command, extended to all packages and features. It includes the server, the command, clusters and the corpus of
# each fuzz target.
tests() {
    grep -qx 'cargo test' README.md || { echo "README.md does not say how to test"; return 1; }
    install_browser
    install_s3_server
    run_tests cargo test "${shared[@]}" ${long:+--no-fail-fast}
}

# The suites of `cargo test-slow`, except the simulation.
slow_tests() {
    local -a suites
    # These seldom wait, and surplus threads evict each other's caches. With the long sizes, fewer would outlast all other rows.
    [ -n "$long" ] || local -x RUST_TEST_THREADS=$(((RUST_TEST_THREADS + 1) / 2))
    mapfile -t suites < <(printf '%s\n' "${slow_suites[@]}" | grep -vx -- --test=simulation)
    run_tests cargo test "${shared[@]}" ${long:+--no-fail-fast} "${suites[@]}"
    # A sample of what the portable file layer does: reads without maps.
    THALWEG_FULL='' RUST_TEST_NOCAPTURE=1 THALWEG_READ_MODE=pread TMPDIR=$(memory) filtered_tests --test=engine fetch::
}

# The simulation, with fixed seeds. Long: it omits each sync in turn. `.ci/search` tries other seeds.
simulation() {
    local -a pinned=()
    cargo test "${shared[@]}" --test=simulation --no-run
    # Threads take turns several times as fast if they share a processor and do not preempt each other.
    if command -v taskset >/dev/null && chrt --batch 0 true 2>/dev/null; then
        pinned=(taskset --cpu-list "$(taskset --cpu-list --pid $$ | grep -oE '[0-9]+$')" chrt --batch 0)
    fi
    RUST_TEST_THREADS=1 run_tests "${pinned[@]}" cargo test "${shared[@]}" --test=simulation
}

# These run again on a real file system, because tmpfs has no device below its page cache. Other steps run their searches in full,
# so a sample is enough (long: in full again).
real_disk() {
    local -x THALWEG_FULL='' RUST_TEST_NOCAPTURE=1
    filtered_tests --lib sys:: log::tests::{killed_process,preallocate,append_and_recover}::
    filtered_tests --test=engine storage::durability::
}

# The README's example, twice on one directory: the second run consumes what the second run sent. The others fail if they do
# not do what they say.
examples() {
    local -r programs=$target_dir/debug command="cargo run -p thalweg-quickstart --example quickstart"
    local name run
    grep -qx "$command" README.md || { echo "README.md does not say: $command"; return 1; }
    diff <(crates_of thalweg-quickstart normal,build,dev | grep -v ^thalweg-quickstart) <(crates_of thalweg normal,build) ||
        { echo "the example must build only the library with its default features"; return 1; }
    build_programs
    for run in 1 2; do
        (cd "$scratch" && "$programs/examples/quickstart") | tee "$scratch/example-$run"
        grep -Eq '^consumed +200 ' "$scratch/example-$run" || { echo "it did not consume 200 records"; return 1; }
    done
    for name in consume accounts buffer shipper wal mail_sender background_jobs nightly_report lost_machine; do "$programs/examples/$name"; done
    "$programs/examples/dashboard" "$scratch/thalweg-demo" 1
    has_c_compiler || return 0
    for name in thalweg-outbox examples/mail_sender_sqlite examples/test_with_rdkafka; do "$programs/$name"; done
    "$programs/thalweg-metrics" --once | grep -F 'kafka_server_brokertopicmetrics_messagesin_total{topic="orders"}'
}

crates_of() { # PACKAGE EDGES: prints the crates that it builds, with their features
    cargo tree --locked --package "$1" --edges "$2" --prefix none --no-dedupe --format '{p} {f}' | sort -u
}

# Apache Kafka reads the files that the README's example has written.
kafka() {
    build_programs
    kafka_reads_example
}

kafka_reads_example() {
    local status=0
    for _ in 1 2; do (cd "$scratch" && "$CARGO_TARGET_DIR/debug/examples/quickstart" >/dev/null); done
    tests/kafka/check.sh "$scratch/thalweg-data" 2>"$scratch/kafka" || status=$?
    if [ $status -eq 77 ]; then
        skip "$(sed 's/^skip: //' "$scratch/kafka")"
        return 0
    fi
    cat "$scratch/kafka"
    return $status
}

# The queue contract on Apache Kafka. The jars get a cache of their own, because the usual one turns on all comparisons with Kafka.
kafka_queue() {
    has_c_compiler || return 0
    local -x THALWEG_KAFKA_CACHE=${THALWEG_KAFKA_CACHE:-$target_dir/kafka}
    local status=0
    tests/kafka/fetch.sh || status=$?
    if [ $status -eq 77 ]; then
        skip "Apache Kafka could not be fetched, so the queue contract has not run on it"
        return 0
    fi
    [ $status -eq 0 ]
    TMPDIR=$(memory) cargo test "${shared[@]}" --test=cluster -- queues::apache_kafka --nocapture 2>&1 | tee "$scratch/queue"
    grep -q ' 1 passed' "$scratch/queue"
}

# Kafka's clients against the server. Long: Java, Go, Kafka's tools, Kafka Streams and Kafka Connect, too.
clients() {
    has_c_compiler || return 0
    local -a families=(librdkafka kafka-python kafkajs kcat)
    [ -z "$long" ] || families=()
    build_programs
    local -x THALWEG=$target_dir/debug/thalweg
    tests/clients/run "${families[@]}"
    tests/clients/lint
}

# A few benchmarks, built as the tests are: this shows that they work, and nothing of speed. Long: all of them.
benches() {
    [ -z "$long" ] || install_s3_server
    local selected
    selected=$(selected_benches)
    # shellcheck disable=SC2086 # a list of arguments
    THALWEG_BENCH_DIR=$scratch cargo test "${shared[@]}" $selected
}

selected_benches() {
    if [ -z "$long" ]; then
        printf -- '--bench=%s\n' append fetch jobs
    elif has_c_compiler >/dev/null; then
        targets bench thalweg-benches
    else
        targets bench thalweg-benches | grep -vx -- --bench=replica
    fi
}

# Fails if a hot path takes more instructions than the checked-in table says for this build. THALWEG_RENEW=1 renews the table.
instructions() {
    has_valgrind || return 0
    cargo test "${shared[@]}" --bench=instructions -- ${THALWEG_RENEW:+--renew}
}

# Fails if the library generates more code than the checked-in figure says for this build. THALWEG_RENEW=1 renews the figure.
code_size() {
    has_c_compiler || return 0 # the figure is for all features
    local library
    library=$(cargo test "${shared[@]}" --no-run --bench=instructions --message-format json | grep -o '[^"]*/libthalweg-[0-9a-f]*\.rlib')
    .ci/code_size "$library"
}
