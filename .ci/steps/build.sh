# shellcheck shell=bash
# The steps that prepare the others, and the arguments of cargo that let them share one build.

# All features of the library but the one that needs OpenSSL.
features=$(sed -n '/^\[features\]/,/^$/s/^\([a-z0-9-]*\) = .*/\1/p' Cargo.toml | grep -vxE 'default|kafka-ssl' | paste -sd,)
all_features=thalweg/${features//,/,thalweg/},thalweg/default,thalweg-cli/default,thalweg-benches/s3,thalweg-benches/zstd
# Cargo compiles the library again for each other choice of packages and features. So the steps that run code all pass `shared`,
# and those that only analyse it pass `linted`, which adds the other engines and libFuzzer.
shared=(--locked) linted=(--locked)
if command -v cc >/dev/null || [ -n "${CC:-}" ]; then
    shared+=(--workspace --exclude thalweg-peers --no-default-features --features "$all_features")
    linted+=(--workspace --features "$all_features")
fi
mapfile -t slow_suites < <(grep -o -- '--test=[a-z_]*' .cargo/config.toml) # those of `cargo test-slow`

# Release. Installs what the other steps would skip without.
tools() {
    .ci/tools "$target_dir"
}

# Long: Apache Kafka, too. The tests that compare with it run whenever it has been fetched.
dependencies() {
    cargo fetch --locked
    [ -z "$long" ] || tests/kafka/fetch.sh || [ $? -eq 77 ]
}

# Compiles the tests and the programs. Later steps find them built, and so need not wait for each other.
build() {
    has_c_compiler || true
    cargo test "${shared[@]}" --no-run
    cargo test "${shared[@]}" --no-run "${slow_suites[@]}"
    build_programs
    # shellcheck disable=SC2046 # a list of arguments
    cargo test "${shared[@]}" --no-run --bench=instructions $(selected_benches)
}

# With the examples among the targets, cargo enables the features of dev-dependencies, as it does for the tests.
build_programs() {
    cargo build "${shared[@]}" --profile test --bins --examples
}
