# Run only the conntrack guard, without a cache or eBPF, and without installing a rule. Do not switch
# to this preset while pods query a link-local address, such as 169.254.20.10. Put it last, and do not
# set intercept.mode. See docs/start/install.md#the-conntrack-guard-alone.
config:
  listen: []
  intercept: {mode: none}
securityContext:
  capabilities:
    add: [NET_ADMIN]
