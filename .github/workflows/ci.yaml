name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      script: { type: string, default: .ci/run }

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # .ci/setup installs Debian packages. --init reaps the processes that tests leave behind. The tests of full disks mount a tmpfs.
    # The test of lasting faults routes between network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --init --shm-size=1g --cap-add=SYS_ADMIN --cap-add=NET_ADMIN --security-opt systempaths=unconfined --security-opt apparmor=unconfined --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 300
    env:
      SCRIPT: ${{ inputs.script || '.ci/run' }}
      SKEIN_CI_TARGET: /tmp/target
    steps:
      # .ci/last-release builds the last release from the history.
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with: { node-version: 20 }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - uses: actions/cache@v4
        with:
          path: |
            /tmp/target
            /usr/local/cargo/registry
            ~/.cache/skein
          key: ${{ env.SCRIPT }}-${{ hashFiles('Cargo.lock', '.github/workflows/ci.yaml') }}
          restore-keys: ${{ env.SCRIPT }}-
      - run: '"$SCRIPT"'
