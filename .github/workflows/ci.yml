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
      - uses: ./.github/actions/prepare-runner
      - run: scripts/debian.sh .ci/run

  # The gate only reads the Dockerfile. This job compares its image with the release's.
  dockerfile:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - run: docker build --build-arg VERSION=v0.0.0-ci --tag dnsguard .
      - run: docker run --rm dnsguard version | grep -F v0.0.0-ci
      - run: docker save --output "$RUNNER_TEMP/image.tar" dnsguard
      - run: go test -C deploy ./release -run TestDockerfile -built "$RUNNER_TEMP/image.tar"
      - run: docker build --platform linux/arm64 . # must not need emulation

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
