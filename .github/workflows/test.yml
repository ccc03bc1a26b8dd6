# The tests on each system, at every push; once a week with longer searches.
name: test
on:
  push:
  pull_request:
  schedule:
    - cron: "0 3 * * 0"

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: cargo test --no-fail-fast
        env:
          THALWEG_LONG: ${{ github.event_name == 'schedule' && '1' || '' }}
