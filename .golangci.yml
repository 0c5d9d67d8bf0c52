version: "2"

run:
  build-tags: [vm]

linters:
  default: none
  enable:
    - depguard
    - errcheck
    - errorlint
    - gochecknoglobals
    - gochecknoinits
    - govet
    - ineffassign
    - modernize
    - noctx
    - nolintlint
    - promlinter
    - revive
    - sloglint
    - staticcheck
    - unused
    - usetesting

  settings:
    # Enforces the layers in docs/ARCHITECTURE.md. The first rules limit each package's
    # imports; the only-* rules confine a library to its owners. Between allow and deny,
    # the longest prefix wins.
    depguard:
      rules:
        dnswire:
          list-mode: strict
          files: ["**/internal/dnswire/**", "!$test"]
          allow: [$gostd, github.com/miekg/dns]
          deny: &library
            - pkg: log
              desc: libraries return errors and never log
            - pkg: github.com/prometheus
              desc: libraries own no metrics; expose Stats
        dnswire-test:
          list-mode: strict
          files: ["**/internal/dnswire/**_test.go"]
          allow:
            - $gostd
            - github.com/google/go-cmp
            - github.com/miekg/dns
            - github.com/dnsguard/dnsguard/internal/dnswire
        mmsg:
          list-mode: strict
          files: ["**/internal/util/mmsg/**"]
          allow: [$gostd, golang.org/x/sys/unix, github.com/dnsguard/dnsguard/internal/util/mmsg]
        config:
          list-mode: strict
          files: ["**/internal/config/**", "!$test"]
          allow: [$gostd, go.yaml.in/yaml/v3, github.com/dnsguard/dnsguard/internal/util/filewatch]
        status:
          list-mode: strict
          files: ["**/internal/admin/status/**", "**/internal/finding/**", "!$test"]
          allow: [$gostd, github.com/dnsguard/dnsguard/internal/finding, github.com/dnsguard/dnsguard/internal/util/histogram]
        filewatch:
          list-mode: strict
          files: ["**/internal/util/filewatch/**", "!$test"]
          allow: [$gostd, github.com/fsnotify/fsnotify, github.com/dnsguard/dnsguard/internal/util/ctxtime]
        resolver-parts:
          list-mode: lax
          files: ["**/resolver/cache/**", "**/resolver/search/**", "**/resolver/upstream/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/dnswire
            - github.com/dnsguard/dnsguard/internal/util/histogram
            - github.com/dnsguard/dnsguard/internal/util/probe
          deny: &layered
            - pkg: github.com/dnsguard/dnsguard
              desc: this import crosses a layer; see docs/ARCHITECTURE.md
            - pkg: k8s.io
              desc: Kubernetes types belong in internal/kube and cmd/kubectl-dnsguard/internal/migrate
            - pkg: log
              desc: libraries return errors and never log
            - pkg: github.com/prometheus
              desc: libraries own no metrics; expose Stats
        resolver:
          list-mode: lax
          files: ["**/resolver/*.go", "**/resolver/server/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/dnswire
            - github.com/dnsguard/dnsguard/internal/util/mmsg
            - github.com/dnsguard/dnsguard/resolver
          deny: *layered
        datapath:
          list-mode: lax
          files: ["**/datapath/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/util/ctxtime
            - github.com/dnsguard/dnsguard/internal/util/histogram
            - github.com/dnsguard/dnsguard/resolver/cache
            - github.com/dnsguard/dnsguard/datapath
          deny: *layered
        shared:
          list-mode: lax
          files: ["**/internal/util/capability/**", "**/internal/corefile/**", "**/internal/util/ctxtime/**", "**/internal/util/exitorder/**", "**/internal/util/histogram/**", "**/internal/util/probe/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/dnswire
          deny: *layered
        health:
          list-mode: lax
          files: ["**/internal/health/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/util/ctxtime
            - github.com/dnsguard/dnsguard/internal/dnswire
            - github.com/dnsguard/dnsguard/internal/util/probe
            - github.com/dnsguard/dnsguard/resolver/upstream
          deny: *layered
        access:
          list-mode: lax
          files: ["**/internal/intercept/access/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/datapath
            - github.com/dnsguard/dnsguard/internal/util/ctxtime
            - github.com/dnsguard/dnsguard/internal/dnswire
            - github.com/dnsguard/dnsguard/internal/health
            - github.com/dnsguard/dnsguard/internal/util/probe
          deny: *layered
        intercept:
          list-mode: lax
          files: ["**/internal/intercept/**", "**/internal/intercept/steering/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/datapath
            - github.com/dnsguard/dnsguard/internal/intercept/access
            - github.com/dnsguard/dnsguard/internal/util/capability
            - github.com/dnsguard/dnsguard/internal/util/ctxtime
            - github.com/dnsguard/dnsguard/internal/util/exitorder
            - github.com/dnsguard/dnsguard/internal/finding
            - github.com/dnsguard/dnsguard/internal/health
            - github.com/dnsguard/dnsguard/internal/util/probe
            - github.com/dnsguard/dnsguard/internal/intercept/steering
            - github.com/dnsguard/dnsguard/iptables
            - github.com/dnsguard/dnsguard/resolver
          deny: *layered
        ctguard:
          list-mode: lax
          files: ["**/ctguard/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/ctguard
            - github.com/dnsguard/dnsguard/internal/util/ctxtime
            - github.com/dnsguard/dnsguard/internal/util/histogram
            - github.com/dnsguard/dnsguard/internal/util/probe
          deny: *layered
        iptables:
          list-mode: lax
          files: ["**/iptables/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/util/exitorder
            - github.com/dnsguard/dnsguard/internal/util/probe
          deny: *layered
        testbed:
          list-mode: lax
          files: ["**/e2e/testbed/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/e2e/testbed
          deny: *layered
        kube:
          list-mode: lax
          files: ["**/internal/kube/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/kube
            - github.com/dnsguard/dnsguard/internal/util/ctxtime
            - github.com/dnsguard/dnsguard/internal/util/filewatch
            - github.com/dnsguard/dnsguard/ctguard
          deny:
            - pkg: github.com/dnsguard/dnsguard
              desc: internal/kube may import only ctguard, internal/util/ctxtime and internal/util/filewatch

        cmd:
          list-mode: lax
          files: ["**/cmd/**", "!$test"]
          deny:
            - pkg: log
              desc: only internal/agent and internal/admin log
            - pkg: github.com/prometheus
              desc: only internal/admin has metrics
        other-libraries:
          list-mode: lax
          files: ["**/cmd/kubectl-dnsguard/internal/fleet/**", "**/internal/freshness/**", "**/cmd/kubectl-dnsguard/internal/migrate/**", "**/cmd/kubectl-dnsguard/internal/remote/**", "**/internal/settings/**", "**/internal/admin/traffic/**", "!$test"]
          deny: *library

        only-tests-use-the-testbed:
          list-mode: lax
          files: ["!**/e2e/**", "!**/bench/**", "!$test"]
          deny:
            - pkg: github.com/dnsguard/dnsguard/e2e
              desc: the privileged binary must not link test code
        only-datapath-uses-ebpf:
          list-mode: lax
          files: ["!**/datapath/**", "!**/e2e/testbed/**", "!$test"]
          deny:
            - pkg: github.com/cilium/ebpf
              desc: use package datapath
        only-ctnetlink-uses-conntrack:
          list-mode: lax
          files: ["!**/ctguard/ctnetlink/**", "!**/e2e/testbed/**", "!$test"]
          deny:
            - pkg: github.com/ti-mo
              desc: use package ctguard/ctnetlink
        only-interception-configures-the-network:
          list-mode: lax
          files: ["!**/iptables/**", "!**/datapath/**", "!**/internal/intercept/steering/device.go", "!**/e2e/testbed/**", "!$test"]
          deny:
            - pkg: github.com/google/nftables
              desc: use package iptables
            - pkg: github.com/vishvananda/netlink
              desc: interfaces and routes belong in datapath, iptables and internal/intercept/steering/device.go
        only-kube-uses-client-go:
          list-mode: lax
          files: ["!**/internal/kube/**", "!**/cmd/kubectl-dnsguard/internal/remote/**", "!**/e2e/**"]
          deny:
            - pkg: k8s.io/client-go
              desc: use package internal/kube, or cmd/kubectl-dnsguard/internal/remote in the plugin
        only-the-plugin-acts-for-a-user:
          list-mode: lax
          files: ["!**/cmd/kubectl-dnsguard/**", "!**/cmd/kubectl-dnsguard/internal/remote/**", "!**/e2e/**", "!$test"]
          deny:
            - pkg: github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote
              desc: &plugin the privileged binary must not link the plugin's code
            - {pkg: github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/migrate, desc: *plugin}
            - {pkg: k8s.io/cli-runtime, desc: *plugin}
            - {pkg: k8s.io/client-go/tools/remotecommand, desc: *plugin}
        only-the-config-package-parses-yaml:
          list-mode: lax
          files: ["!**/bench/**", "!**/internal/config/**", "!**/internal/kube/**", "!**/cmd/kubectl-dnsguard/internal/migrate/**", "!**/cmd/**", "!**/e2e/**", "!$test"]
          deny:
            - pkg: go.yaml.in/yaml
              desc: internal/config reads the configuration; others get plain Config structs

    errorlint:
      errorf-multi: true
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: var-declaration
        - name: var-naming
          arguments:
            - []
            - []
            - - skip-package-name-checks: true
    sloglint:
      no-mixed-args: true
      static-msg: true
      key-naming-case: snake
    staticcheck:
      checks: [all, -QF1001] # applying De Morgan's laws is not always clearer

  exclusions:
    rules:
      # Tests ignore cleanup errors, and use globals for flags and fixtures.
      - path: _test\.go$
        linters: [gochecknoglobals, errcheck]
      # A failed write to stdout or to an HTTP client cannot be reported.
      - path: ^(cmd|internal/admin|internal/cli|cmd/kubectl-dnsguard/internal/fleet|internal/admin/status)/
        linters: [errcheck]
        text: "`fmt.Fprint"
      # Metric descriptors are immutable, but cannot be constants.
      - path: ^internal/admin/metrics/metrics\.go$
        linters: [gochecknoglobals]
        text: "^desc"
      # So are the kinds of findings, and the exceptions to "never worse".
      - path: ^(internal/finding/kinds|e2e/robustness/check/exceptions)\.go$
        linters: [gochecknoglobals]

formatters:
  enable: [gofumpt]
  settings:
    gofumpt:
      extra:
        group-params: true
      module-path: github.com/dnsguard/dnsguard

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
