version: "2"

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
    # Who may import whom (docs/ARCHITECTURE.md). The first group says, package by
    # package, which of ours each may know; the second who may touch which part of
    # the kernel or of Kubernetes. Longest prefix wins between allow and deny.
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
          files: ["**/internal/mmsg/**"]
          allow: [$gostd, golang.org/x/sys/unix, github.com/dnsguard/dnsguard/internal/mmsg]
        config:
          list-mode: strict
          files: ["**/internal/config/**", "!$test"]
          allow: [$gostd, go.yaml.in/yaml/v3, github.com/dnsguard/dnsguard/internal/filewatch]
        status:
          list-mode: strict
          files: ["**/internal/status/**", "!$test"]
          allow: [$gostd, github.com/dnsguard/dnsguard/internal/histogram]
        filewatch:
          list-mode: strict
          files: ["**/internal/filewatch/**", "!$test"]
          allow: [$gostd, github.com/fsnotify/fsnotify]
        resolver-parts:
          list-mode: lax
          files: ["**/resolver/cache/**", "**/resolver/search/**", "**/resolver/upstream/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/dnswire
            - github.com/dnsguard/dnsguard/internal/histogram
            - github.com/dnsguard/dnsguard/internal/probe
            - github.com/dnsguard/dnsguard/internal/mmsg
          deny: &resolver
            - pkg: github.com/dnsguard/dnsguard
              desc: the parts of the resolver may import only the shared leaf packages
            - pkg: k8s.io
              desc: the resolver does not know Kubernetes
            - pkg: log
              desc: libraries return errors and never log
            - pkg: github.com/prometheus
              desc: libraries own no metrics; expose Stats
        resolver:
          list-mode: lax
          files: ["**/resolver/*.go", "**/resolver/server/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/dnswire
            - github.com/dnsguard/dnsguard/internal/histogram
            - github.com/dnsguard/dnsguard/internal/probe
            - github.com/dnsguard/dnsguard/internal/mmsg
            - github.com/dnsguard/dnsguard/resolver
          deny: *resolver
        datapath:
          list-mode: lax
          files: ["**/datapath/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/resolver/cache
            - github.com/dnsguard/dnsguard/datapath
          deny: *resolver
        intercept:
          list-mode: lax
          files: ["**/internal/intercept/**", "**/internal/settings/**", "**/internal/traffic/**", "!$test"]
          deny: *library
        ctguard:
          list-mode: lax
          files: ["**/ctguard/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/ctguard
          deny: &leaf
            - pkg: github.com/dnsguard/dnsguard
              desc: ctguard and fallback know no other package of ours
            - pkg: k8s.io
              desc: only internal/kube knows Kubernetes
            - pkg: log
              desc: libraries return errors and never log
            - pkg: github.com/prometheus
              desc: libraries own no metrics; expose Stats
        fallback:
          list-mode: lax
          files: ["**/iptables/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/exitorder
            - github.com/dnsguard/dnsguard/internal/probe
          deny: *leaf
        lab:
          list-mode: lax
          files: ["**/e2e/testbed/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/e2e/testbed
          deny: *leaf
        kube:
          list-mode: lax
          files: ["**/internal/kube/**", "!$test"]
          allow:
            - github.com/dnsguard/dnsguard/internal/kube
            - github.com/dnsguard/dnsguard/internal/filewatch
            - github.com/dnsguard/dnsguard/ctguard
          deny:
            - pkg: github.com/dnsguard/dnsguard
              desc: internal/kube hands out the snapshot types of ctguard, and watches a file

        cmd:
          list-mode: lax
          files: ["**/cmd/**", "!$test"]
          deny:
            - pkg: log
              desc: only internal/agent and internal/admin log
            - pkg: github.com/prometheus
              desc: only internal/admin has metrics
        migrate:
          list-mode: lax
          files: ["**/internal/migrate/**", "!$test"]
          deny: *library

        only-ctguard-touches-conntrack:
          list-mode: lax
          files: ["!**/ctguard/**", "!**/e2e/testbed/**", "!$test"]
          deny:
            - pkg: github.com/ti-mo
              desc: only ctguard (and the laboratory) touches ctnetlink
        only-fallback-and-tap-touch-the-network:
          list-mode: lax
          files: ["!**/iptables/**", "!**/datapath/**", "!**/internal/intercept/device.go", "!**/e2e/testbed/**", "!**/bench/**", "!$test"]
          deny:
            - pkg: github.com/google/nftables
              desc: only fallback (and the laboratory) touches nftables
            - pkg: github.com/vishvananda/netlink
              desc: only tap and fallback (and the laboratory) touch links and routes
        only-kube-touches-client-go:
          list-mode: lax
          files: ["!**/internal/kube/**", "!**/e2e/**"]
          deny:
            - pkg: k8s.io/client-go
              desc: only internal/kube touches client-go
        only-the-config-package-parses-yaml:
          list-mode: lax
          files: ["!**/internal/config/**", "!**/internal/kube/**", "!**/internal/migrate/**", "!**/cmd/**", "!**/e2e/**", "!$test"]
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
      checks: [all, -QF1001] # De Morgan is a matter of taste

  exclusions:
    rules:
      # Tests close sockets and delete namespaces on the way out; what matters there
      # is asserted. Their golden-file flag is a global by nature.
      - path: _test\.go$
        linters: [gochecknoglobals, errcheck]
      # What a command prints, and a page that a client fetches: who does not
      # take it is not there any more.
      - path: ^(cmd|internal/admin|internal/status)/
        linters: [errcheck]
        text: "`fmt.Fprint"
      # Descriptions of metrics are constants that Go cannot spell as such.
      - path: ^internal/admin/metrics\.go$
        linters: [gochecknoglobals]
        text: "^desc"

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
