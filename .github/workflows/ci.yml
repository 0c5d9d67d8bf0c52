name: ci
on:
  push: {branches: [main]}
  pull_request:
  workflow_dispatch:
  workflow_call: # from release.yml
permissions: {contents: read}
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ github.event_name }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45 # with cold caches
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - run: scripts/debian.sh .ci/run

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
