name: nightly

on:
  schedule:
    - cron: '17 1 * * *'
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

env:
  # A runner has no space for incremental data or debug information.
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: 0

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        run: |
          .ci/nightly --jobs | cut -d: -f1 |
            jq -Rnr '"jobs=\([inputs] - ["packaging", "deployment"])"' >>"$GITHUB_OUTPUT"

  tests:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    runs-on: ubuntu-24.04
    container:
      # Debian 12 packages PostgreSQL 15, which the tests compare with.
      image: rust:1-bookworm
      # Tests mount file systems and create network namespaces. The simulation uses /dev/shm.
      options: --privileged --init --shm-size=4g
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    timeout-minutes: 350
    steps:
      - name: Free disk space
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the previous release.
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -qq && apt-get install -y -qq python3-dev python3-venv
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/programs
      - run: .ci/nightly --no-skips --job ${{ matrix.job }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: findings-${{ matrix.job }}
          path: |
            sql-tests/fuzz/artifacts
            target/tmp/*.sql
          if-no-files-found: ignore

  # These tests need the runner's Docker engine and systemd, so they run outside of a container.
  packaging:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - uses: actions/checkout@v4
      - run: .ci/nightly --no-skips --job packaging

  # These tests create namespaces, so they run as root outside of a container.
  deployment:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - uses: actions/checkout@v4
      - run: sudo -E env "PATH=$PATH" .ci/nightly --no-skips --job deployment
