name: ci
on:
  push: {branches: [main]}
  pull_request:
  schedule: [{cron: "17 3 * * *"}]
  workflow_dispatch:
  workflow_call: # from release.yml
permissions: {contents: read}
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ github.event_name }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # test-kernel runs the datapath's tests on the runner's kernel, test-kernels on three others.
  check:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [test, lint, test-race, test-kernel, test-kernels, test-node-race, test-regressions, test-deploy]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - if: matrix.target == 'test-kernel'
        uses: ./.github/actions/bpf-toolchain
      # The tests need root to create network namespaces.
      - run: sudo env "PATH=$PATH" DNSGUARD_REQUIRE_KERNEL=1 make ${{ matrix.target }}

  # The quick start as its readers run it. The runner has Docker and kubectl.
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - run: go install sigs.k8s.io/kind@v0.33.0
      - run: scripts/quickstart.sh
      - if: failure()
        env: {KUBECONFIG: .cache/quickstart.kubeconfig}
        run: |
          kubectl get pods -A -o wide
          kubectl -n kube-system logs ds/dnsguard
      - run: scripts/quickstart.sh clean

  # The full suite, including the system tests and a real cluster: nightly, on demand and for a release.
  all:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - uses: ./.github/actions/bpf-toolchain
      - run: sudo env "PATH=$PATH" CI=true .ci/run
      # Nothing else compiles the plugin for macOS and Windows, or checks that builds are reproducible.
      - if: github.ref_type != 'tag'
        run: sudo env "PATH=$PATH" make release VERSION=v0.0.0-nightly
