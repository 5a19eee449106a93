name: check

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    # Debian 12 packages PostgreSQL 15, which the tests compare with.
    container:
      image: rust:1-bookworm
      # `.ci/test` cannot use the default /dev/shm, which has 64 MiB and forbids programs.
      options: --init --tmpfs /dev/shm:rw,exec,size=6g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: ~/.cache/cortexdb
          key: dependencies-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
          restore-keys: dependencies-
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -qq && apt-get install -y -qq python3-venv
      - run: .ci/run

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - name: Check the lock file of the fuzz targets
        run: cargo metadata --locked --format-version 1 --manifest-path sql-tests/fuzz/Cargo.toml >/dev/null
      - uses: EmbarkStudios/cargo-deny-action@v2
