# These jobs are expected to pass, so investigate every failure. A failure blocks neither merges nor releases.
name: nightly
on:
  schedule: [{cron: "47 3 * * *"}]
  workflow_dispatch:
permissions: {contents: read}

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        target: [test-load, test-robustness, test-cluster, test-kernels, test-node-race, vulncheck]
    uses: ./.github/workflows/make.yml
    with:
      target: ${{ matrix.target }}

  # The kernel of Debian unstable, which changes every week or so.
  newest-kernel:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - run: scripts/debian.sh KERNELS=newest make test-kernels

  # The gate has only Helm 3.
  helm-4:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - run: go install helm.sh/helm/v4/cmd/helm@v4.2.0
      - run: helm version --short | grep '^v4\.'
      - run: go test -C deploy . -run 'Chart|Presets|Guide'

  # The other tests have only a model of Cilium, and no Calico. The runner has Docker, kubectl and Helm.
  network-plugin:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {plugin: cilium, kube-proxy: iptables}
          - {plugin: cilium, kube-proxy: none}
          - {plugin: calico, kube-proxy: iptables}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      KUBECONFIG: .cache/quickstart.kubeconfig
      KUBE_PROXY: ${{ matrix.kube-proxy }}
      REPLACE_KUBE_PROXY: ${{ matrix.kube-proxy == 'none' }}
      EBPF_DATAPLANE: ${{ matrix.plugin == 'cilium' }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - run: go install sigs.k8s.io/kind@v0.33.0
      # Both plugins support Kubernetes up to 1.36. The subnet is Calico's default.
      - run: |
          mkdir -p .cache
          kind create cluster --name dnsguard-quickstart --image kindest/node:v1.36.4 --config - <<END
          kind: Cluster
          apiVersion: kind.x-k8s.io/v1alpha4
          nodes: [{role: control-plane}, {role: worker}]
          networking: {disableDefaultCNI: true, kubeProxyMode: "$KUBE_PROXY", podSubnet: 192.168.0.0/16}
          END
      - if: matrix.plugin == 'cilium'
        run: >-
          helm install cilium cilium --repo https://helm.cilium.io --version 1.20.5 -n kube-system
          --set ipam.mode=kubernetes --set "kubeProxyReplacement=$REPLACE_KUBE_PROXY"
          --set k8sServiceHost=dnsguard-quickstart-control-plane --set k8sServicePort=6443
      - if: matrix.plugin == 'calico'
        run: kubectl create -f https://raw.githubusercontent.com/projectcalico/calico/v3.32.1/manifests/calico.yaml
      - run: scripts/quickstart.sh build load cluster # the last step waits for CoreDNS
      - run: |
          helm install dnsguard dist/dnsguard-*.tgz -n kube-system --set "config.intercept.ebpfDataplane=$EBPF_DATAPLANE"
          kubectl -n kube-system rollout status ds/dnsguard --timeout=5m
      # The script also succeeds if it skips the policy checks.
      - shell: bash # with pipefail
        run: |
          PATH=$PWD/dist:$PATH scripts/check-node.sh dnsguard-quickstart-worker | tee report
          grep '^passed *a NetworkPolicy' report
      - if: matrix.plugin == 'cilium'
        run: grep "^passed *Cilium's DNS rules" report
      - if: failure()
        run: |
          kubectl get pods -A -o wide
          kubectl -n kube-system logs -l app.kubernetes.io/name=dnsguard --prefix --tail=100

  # The gate only vets for macOS, only builds for arm64, and uses the oldest Go that we support.
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: macos-15, go: "1.26"}
          - {runner: ubuntu-24.04-arm, go: "1.26"}
          - {runner: ubuntu-24.04, go: stable}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "${{ matrix.go }}", check-latest: true}
      - run: make test
      # arm64 orders memory accesses less strictly than amd64, and these races need two real CPUs.
      - if: runner.os == 'Linux' && runner.arch == 'ARM64'
        env: {CGO_ENABLED: 0, GOFLAGS: -trimpath} # to share the Makefile's build cache
        run: >-
          go test -exec 'sudo env DNSGUARD_REQUIRE_KERNEL=1' ./datapath -count=5 -v
          -run '^TestKernelHits(WhileEntriesAreReused|DespiteOneUpdate)$'

  # Like a rootless container in a company's network: root without eBPF, no IPv6, and a proxy.
  test-restricted:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - uses: ./.github/actions/prepare-runner
      - run: go mod download && make .cache/gotestsum # the next step has no network
      - env:
          GOFLAGS: -count=1 # another job's results may be cached
          HTTP_PROXY: http://127.0.0.1:9
          HTTPS_PROXY: http://127.0.0.1:9
        run: |
          unshare --map-root-user --mount --net sh -ec '
            sysctl -w net.ipv6.conf.all.disable_ipv6=1
            ip link set lo up
            make test'

  # Nothing else builds the plugin for every platform, or checks that builds are reproducible.
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true}
      - run: make release VERSION=v0.0.0-nightly
