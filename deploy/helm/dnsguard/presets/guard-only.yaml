# Run only the conntrack guard, without a cache or eBPF, and without installing a rule. Do not switch
# to this preset while pods query a link-local address, such as 169.254.20.10. Put it last, and do not
# set intercept.mode. See docs/start/install.md#the-conntrack-guard-alone.
config:
  # Mode none requires a listener, although no pod uses this one. The default, 169.254.20.10, is not
  # an address of the node, and port 53 would need NET_BIND_SERVICE. Port 0 takes any free port.
  listen: ["127.0.0.1:0"]
  intercept: {mode: none}
securityContext:
  capabilities:
    add: [NET_ADMIN]
