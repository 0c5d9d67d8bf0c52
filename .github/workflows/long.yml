# What a release must pass in addition to the gate. Run a job again if its summary lists only
# inconclusive tests: the runner stalled.
name: long
on:
  schedule: [{cron: "17 3 * * *"}]
  workflow_dispatch:
  workflow_call: # from release.yml
permissions: {contents: read}

jobs:
  long:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [test-load, test-robustness, test-cluster, test-kernels, test-node-race, vulncheck]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: ./.github/actions/prepare-runner
      - run: scripts/debian.sh make ${{ matrix.target }}
      - if: failure()
        uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: ${{ matrix.target }}-${{ github.run_attempt }}
          path: .cache/test
          include-hidden-files: true
