# At every push: the gate on Linux, and the README's test command on other systems. Once a week: the long checks, and a search.
name: test
on:
  push:
  pull_request:
  schedule:
    - cron: "0 3 * * 0"

permissions:
  contents: read

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        steps:
          - dependencies format clippy documentation features minimum_rust deny web_assets planted_faults
          - build tests real_disk
          - slow_tests simulation
          - examples kafka kafka_queue clients benches instructions code_size
          - musl
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 25 }
      - uses: actions/setup-node@v6
        with: { node-version: 26 }
      - run: rustup toolchain install stable --component clippy,rustfmt --target x86_64-unknown-linux-musl && rustup default stable
      - run: sudo apt-get update && sudo apt-get install --yes valgrind kcat
      - run: .ci/run ${{ matrix.steps }}

  test:
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04-arm, macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: cargo test --no-fail-fast && cargo test-slow --no-fail-fast
        shell: bash

  weekly:
    if: github.event_name == 'schedule'
    strategy:
      fail-fast: false
      matrix:
        command: [THALWEG_LONG=1 .ci/run, .ci/search 120]
    runs-on: ubuntu-latest
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache@v4
        if: contains(matrix.command, 'search')
        with:
          path: target/search
          key: search-${{ github.run_id }}
          restore-keys: search-
      - uses: actions/setup-python@v6
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 25 }
      - uses: actions/setup-node@v6
        with: { node-version: 26 }
      - uses: actions/setup-go@v6
        with: { go-version-file: tests/clients/programs/go.mod }
      - run: rustup toolchain install stable --component clippy,rustfmt && rustup default stable
      - run: rustup target add aarch64-unknown-linux-gnu x86_64-unknown-linux-musl {aarch64,x86_64}-apple-darwin x86_64-pc-windows-msvc
      - run: sudo apt-get update && sudo apt-get install --yes qemu-user gcc-aarch64-linux-gnu
      - run: ${{ matrix.command }}
