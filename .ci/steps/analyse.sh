# shellcheck shell=bash
# The steps that run no code of the product.

format() {
    has_component fmt || return 0
    cargo fmt --all --check
}

# This also checks that the engine uses nothing that a simulation cannot replay.
clippy() {
    has_component clippy || return 0
    cargo_with_clippy check --keep-going --all-targets
    cargo_with_clippy check --keep-going "${slow_suites[@]}" # --all-targets omits them
}

cargo_with_clippy() { # COMMAND ARGUMENT...
    local -x CUSTOM_LIBFUZZER_PATH=/dev/null # nothing is linked, so libFuzzer need not be compiled
    CLIPPY_CONF_DIR=$root/.ci/seams RUSTC_WORKSPACE_WRAPPER=$root/.ci/lint nice -n $niceness cargo "$1" "${linted[@]}" "${@:2}"
}

# With all features. Long: with the default ones, too.
documentation() {
    local -x RUSTDOCFLAGS="-D warnings"
    if has_c_compiler && has_component clippy; then
        # With an example among the targets, the library and the dependencies are those that the step `clippy` has checked.
        cargo_with_clippy doc --no-deps --lib --example quickstart
        [ -n "$long" ] || return 0
    fi
    cargo doc --locked --no-deps --package thalweg
}

# Type-checks the library without any feature, and what `cargo test` compiles without arguments. Long: more selections in place of
# the latter, so that of any two features there is one that has the first and not the second.
features() {
    local name
    local -a selections=() alone=()
    local -i first=0 second=1
    diff <(features_in_tests) <(features_in_tests --package thalweg) ||
        { echo "cargo test -p thalweg needs the features that cargo test has; add them to the dev-dependency thalweg"; return 1; }
    [ -n "$long" ] || nice -n $niceness cargo check --locked --tests --examples # the step `default_features` compiles them
    for name in ${long:+${features//,/ }}; do # each is in two selections, and no other one in the same two
        case $name in kafka | s3 | server | zstd) has_c_compiler || continue ;; esac
        case $name in kafka | s3 | server) alone+=("$name") && continue ;; esac
        [ $first -lt 4 ] || { echo "more than ten features take another selection"; return 1; }
        selections[first]+="$name,"
        selections[second]+="$name,"
        second=$((second + 1))
        if [ $second -eq 5 ]; then first=$((first + 1)) second=$((first + 1)); fi
    done
    for name in "" "${selections[@]}" "${alone[@]}"; do
        echo "no default features, but $name"
        nice -n $niceness cargo rustc --profile check --locked --quiet --package thalweg --lib --no-default-features --features "$name" -- -D warnings
    done
}

features_in_tests() { # SELECTION OF PACKAGES...: prints the library's features
    cargo tree --locked "$@" --prefix none --no-dedupe --format '{p} {f}' | grep '^thalweg v' | sort -u
}

# What users build must not need more than we promise, nor we more than what runs. Tests and benches may.
minimum_rust() {
    local ours running users toolchain host
    host=$(rustc -vV | sed -n 's/^host: //p')
    ours=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
    running=$(rustc --version | cut -d ' ' -f 2)
    users=$(cargo tree --locked --package thalweg --edges normal,build --prefix none --format '{p}' | cut -d ' ' -f 1 | sort -u)
    cargo metadata --locked --format-version 1 --filter-platform "$host" | tr ',' '\n' |
        awk -F '"' -v ours="$ours" -v running="$running" -v users="$users" '
            function number(version, part) { split(version, part, "."); return part[1] * 1000 + part[2] }
            BEGIN { split(users, names, "\n"); for (at in names) is_used[names[at]] = 1 }
            $2 == "manifest_path" { package = $4; sub(/\/Cargo.toml$/, "", package); sub(/.*\//, "", package); sub(/-[0-9]+\.[0-9.]+.*$/, "", package) }
            $2 == "rust_version" && is_used[package] && number($4) > number(ours) { print package " needs Rust " $4; failed = 1 }
            $2 == "rust_version" && is_used[package] { count++ }
            END {
                if (number(ours) > number(running)) { print "the package needs Rust " ours; failed = 1 }
                if (!count) { print "no package was looked at"; failed = 1 }
                if (!failed) print count " packages, none needs more than Rust " ours
                exit failed
            }'
    toolchain=$(rustup toolchain list 2>/dev/null | sed -n "s/^\(${ours}[-.][^ ]*\).*/\1/p" | head -n 1)
    if [[ $running = "$ours".* ]]; then
        echo "the other steps compile with Rust $ours"
    elif [ -n "$toolchain" ]; then
        cargo "+$toolchain" check --locked --lib --target-dir "$target_dir/minimum"
    else
        skip "Rust $ours, the oldest that is promised, is not installed"
    fi
}

deny() {
    has_component deny || return 0
    cargo deny --locked check licenses bans sources
    if cargo deny fetch db >/dev/null 2>&1; then
        cargo deny --locked check advisories
    else
        skip "the database of advisories could not be fetched"
    fi
}

# The script and the style sheet of the web pages are linted and type-checked. They are served as they are.
web_assets() {
    local tools=$scratch/web assets=cli/src/ui/assets
    if ! npm install --prefix "$tools" --no-audit --no-fund --ignore-scripts typescript@7.1.2 @biomejs/biome@2.6.13 >/dev/null 2>&1; then
        skip "TypeScript and Biome could not be installed"
        return 0
    fi
    "$tools/node_modules/.bin/tsc" --allowJs --checkJs --strict --noEmit --target es2022 --lib es2022,dom,dom.iterable "$assets/app.js"
    # The style sheet is ordered by subject, and `hidden` must override every `display`.
    "$tools/node_modules/.bin/biome" lint --error-on-warnings --skip style/noDescendingSpecificity --skip complexity/noImportantStyles "$assets"
}

# Each fault that the step `controls` plants must still match the code, and have a stored seed or a focused test.
planted_faults() {
    has_python || return 0
    python3 tests/long/simulation/controls --check
}
