version: "2"

run:
  build-tags: [system, long, vm]

linters:
  default: none
  enable:
    - depguard
    - errcheck
    - errorlint
    - gochecknoglobals
    - gochecknoinits
    - gocognit
    - gocritic
    - govet
    - ineffassign
    - lll
    - modernize
    - nestif
    - noctx
    - nolintlint
    - promlinter
    - revive
    - sloglint
    - staticcheck
    - unused
    - usetesting

  settings:
    # Enforces the layers in docs/ARCHITECTURE.md. Between allow and deny, the longest prefix wins.
    depguard:
      rules:
        # The libraries import only dnswire, util and their own packages.
        foundations:
          list-mode: lax
          files: ["**/internal/dnswire/**", "**/internal/util/**", "**/iptables/**", "!$test"]
          allow: [&dnswire github.com/dnsguard/dnsguard/internal/dnswire, &util github.com/dnsguard/dnsguard/internal/util]
          deny: &layered
            - {pkg: github.com/dnsguard/dnsguard, desc: this import crosses a layer; see docs/ARCHITECTURE.md}
            - {pkg: k8s.io, desc: Kubernetes types belong in internal/kube and the plugin}
        resolver:
          list-mode: lax
          files: ["**/resolver/**", "!$test"]
          allow: [*dnswire, *util, github.com/dnsguard/dnsguard/resolver]
          deny: *layered
        ctguard:
          list-mode: lax
          files: ["**/ctguard/**", "!$test"]
          allow: [*dnswire, *util, github.com/dnsguard/dnsguard/ctguard]
          deny: *layered
        datapath:
          list-mode: lax
          files: ["**/datapath/**", "!$test"]
          allow: [*dnswire, *util, github.com/dnsguard/dnsguard/resolver/cache]
          deny: *layered
        testbed:
          list-mode: lax
          files: ["**/e2e/testbed/**", "!$test"]
          allow: [github.com/dnsguard/dnsguard/e2e/testbed]
          deny: *layered

        # These confine a dependency to its owners.
        logging:
          files: ["!**/internal/{agent,admin,config,finding}/**", "!**/{e2e,bench,deploy}/**", "!$test"]
          deny: [{pkg: log, desc: "return an error, or report a finding"}]
        prometheus:
          files: ["!**/internal/admin/metrics/**", "!**/{e2e,bench}/**", "!$test"]
          deny: [{pkg: github.com/prometheus, desc: expose Stats to internal/admin/metrics}]
        client-go:
          files: ["!**/internal/kube/**", "!**/cmd/kubectl-dnsguard/internal/remote/**", "!**/e2e/**"]
          deny: [{pkg: k8s.io/client-go, desc: "use internal/kube, or remote in the plugin"}]
        ebpf:
          files: ["!**/datapath/**", "!**/e2e/testbed/**", "!$test"]
          deny: [{pkg: github.com/cilium/ebpf, desc: use package datapath}]
        conntrack:
          files: ["!**/ctguard/ctnetlink/**", "!**/e2e/testbed/**", "!$test"]
          deny: [{pkg: github.com/ti-mo, desc: use package ctguard/ctnetlink}]
        netlink:
          files: ["!**/{iptables,datapath}/**", "!**/listener/device.go", "!**/e2e/{testbed,node}/**", "!$test"]
          deny:
            - {pkg: github.com/google/nftables, desc: use package iptables}
            - {pkg: github.com/vishvananda/netlink, desc: "only datapath, iptables and listener/device.go configure the network"}
        test-code:
          files: ["!**/{e2e,bench}/**", "!$test"]
          deny: [{pkg: github.com/dnsguard/dnsguard/e2e, desc: the privileged binary must not link test code}]

    errorlint:
      errorf-multi: true
    gocognit:
      min-complexity: 20
    gocritic:
      disable-all: true
      enabled-checks: [elseif, evalOrder, ifElseChain, initClause, sloppyReassign]
    lll:
      line-length: 120
      tab-width: 4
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
      - path: (_test|^e2e/node/fixture\w*)\.go$
        linters: [gochecknoglobals, errcheck]
      # A table of test cases reads best with one case per line.
      - path: _test\.go$
        linters: [gocognit, gocritic, lll, nestif]
      # A failed write to stdout or to an HTTP client cannot be reported.
      - path: ^(cmd|internal/admin|internal/cli)/
        linters: [errcheck]
        text: "`fmt.Fprint"
      # Metric descriptors are immutable, but cannot be constants.
      - path: ^internal/admin/metrics/metrics\.go$
        linters: [gochecknoglobals]
        text: "^desc"
      # So are the kinds of findings, and the exceptions to "never worse".
      - path: ^(internal/finding/kinds|e2e/robustness/check/(exceptions|periods|scopes))\.go$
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
