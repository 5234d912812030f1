name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    uses: ./.github/workflows/ci.yaml
    with: { script: .ci/soak, part: build }

  # Each part has its own time limit and disk, and takes the build from the cache.
  soak:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        part: [units, engine, analysis, cases, system, large, rules, chaos, simulation, years, upgrade]
    uses: ./.github/workflows/ci.yaml
    with: { script: .ci/soak, part: "${{ matrix.part }}" }
