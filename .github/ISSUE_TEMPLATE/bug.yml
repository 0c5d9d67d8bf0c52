name: Bug report
description: Lookups fail, are slow or get wrong answers, or dnsguard does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >-
        Report vulnerabilities privately, through "Report a vulnerability" on the Security tab.
        The output requested below can contain names and addresses from your cluster. Remove any that are confidential.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Also say what you expected, how to reproduce it, and whether it happens without dnsguard.
    validations: {required: true}
  - type: textarea
    id: status
    attributes:
      label: Status
      description: >-
        The output of `kubectl dnsguard status --all`, and of `kubectl dnsguard status --node NODE` for an affected
        node, if possible while the problem lasts. Without the plugin, run
        `kubectl -n kube-system exec POD -- dnsguard status`. If the command fails, paste its error.
      render: text
    validations: {required: true}
  - type: textarea
    id: environment
    attributes:
      label: Environment
      description: "`kubectl get nodes -o wide` shows the versions of Kubernetes and the kernel."
      value: |
        - dnsguard version:
        - Kubernetes version and platform:
        - Kernel version:
        - CNI:
        - kube-proxy mode:
        - Service mesh, if any:
    validations: {required: true}
  - type: textarea
    id: configuration
    attributes:
      label: Configuration
      description: The Helm values or configuration keys that you changed. For a wrong answer, also CoreDNS's Corefile.
      render: text
  - type: textarea
    id: log
    attributes:
      label: Log
      description: >-
        The output of `kubectl -n kube-system logs POD` for the node's dnsguard pod. Add `--previous` if it restarted.
      render: text
