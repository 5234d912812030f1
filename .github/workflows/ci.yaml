name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      script: { type: string, default: .ci/run }
      part: { type: string, default: "" }

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # .ci/setup installs Debian packages. --init reaps the processes that tests leave behind. The tests of full disks mount a tmpfs.
    # The test of lasting faults routes between network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --init --shm-size=1g --cap-add=SYS_ADMIN --cap-add=NET_ADMIN --security-opt systempaths=unconfined --security-opt apparmor=unconfined --sysctl net.ipv6.conf.all.disable_ipv6=0
    env:
      SCRIPT: ${{ inputs.script || '.ci/run' }}
      PART: ${{ inputs.part }}
      SKEIN_CI_TARGET: /tmp/target
      # Incremental builds would fill the runner's disk and the cache.
      CARGO_INCREMENTAL: "0"
      CACHED: |
        /tmp/target
        /usr/local/cargo/registry
        ~/.cache/skein
    steps:
      # .ci/last-release builds the last release from the history.
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      # A cache entry is immutable, so each commit saves its own. Other dependencies start an empty cache, which bounds its size.
      - id: cache
        uses: actions/cache/restore@v4
        with:
          path: ${{ env.CACHED }}
          key: ${{ env.SCRIPT }}-${{ hashFiles('Cargo.lock', '.github/workflows/ci.yaml') }}-${{ github.sha }}
          restore-keys: ${{ env.SCRIPT }}-${{ hashFiles('Cargo.lock', '.github/workflows/ci.yaml') }}-
      - run: '"$SCRIPT" ${PART:+"$PART"}'
        timeout-minutes: 330
      # The build is saved even if a test fails. Other branches read the entries of main, and would only evict them.
      - if: >-
          !cancelled() && github.ref == 'refs/heads/main' && (env.PART == '' || env.PART == 'build')
          && steps.cache.outcome == 'success' && steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@v4
        with:
          path: ${{ env.CACHED }}
          key: ${{ steps.cache.outputs.cache-primary-key }}
