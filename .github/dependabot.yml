# A dependency belongs to the first group that matches it. The cooldown gives others time to
# find a broken or malicious release; it does not delay security updates.
version: 2
updates:
  # deploy imports the root module, so their versions must change together.
  - package-ecosystem: gomod
    directories: [/, /deploy]
    schedule: {interval: weekly}
    cooldown: {default-days: 7}
    commit-message: {prefix: deps}
    groups:
      kubernetes:
        patterns: [k8s.io/*, sigs.k8s.io/*, helm.sh/*]
      libraries:
        patterns: ["*"]

  # Linters, and the programs that tests and benchmarks run. None is released. Update
  # k8s.io/kubernetes by hand, together with the replace directives in e2e/tools/go.mod.
  - package-ecosystem: gomod
    directories: [/tools, /e2e/tools, /e2e/sidecar]
    schedule: {interval: monthly}
    cooldown: {default-days: 7}
    commit-message: {prefix: deps}
    # Go marks the module of a tool directive as indirect.
    allow:
      - dependency-type: direct
      - dependency-name: github.com/cilium/ebpf
      - dependency-name: github.com/golangci/golangci-lint/*
      - dependency-name: github.com/rhysd/actionlint
      - dependency-name: go.etcd.io/etcd/server/*
      - dependency-name: golang.org/x/perf
      - dependency-name: golang.org/x/vuln
      - dependency-name: gotest.tools/gotestsum
      - dependency-name: mvdan.cc/gofumpt
    groups:
      test-kubernetes:
        patterns: [k8s.io/*, sigs.k8s.io/*]
      test-tools:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    cooldown: {default-days: 7}
    commit-message: {prefix: ci}
    groups:
      actions:
        patterns: ["*"]
