# Plays random overlapping faults, with new seeds in each run. Most runs find a violation, so it is
# started by hand, before a release. See e2e/robustness/README.md#when-a-seed-fails.
name: random
on:
  workflow_dispatch:
permissions: {contents: read}

jobs:
  random:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: ./.github/actions/prepare-runner
      - run: |
          first=$((GITHUB_RUN_NUMBER * 30))
          scripts/debian.sh make test-random "SEEDS=$first-$((first + 29))"
      - if: failure()
        uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: test-random-${{ github.run_attempt }}
          path: .cache/test
          include-hidden-files: true
