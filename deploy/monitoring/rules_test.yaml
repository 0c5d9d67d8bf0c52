# Run with "promtool test rules rules_test.yaml". A sample is a minute, so 0+60x60 is one event a second for
# an hour. Each test lists every alert that ever fires; the node "quiet" comes close to it and must stay silent.
rule_files: [rules.yaml]
evaluation_interval: 1m
group_eval_order: [dnsguard-nodes]
tests:
  - name: a dead forwarder fails most workloads
    interval: 1m
    input_series:
      - &worker {series: 'dnsguard_build_info{instance="a",node="worker"}', values: 1x100}
      - &quiet {series: 'dnsguard_build_info{instance="b",node="quiet"}', values: 1x100}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+150x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="pay"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="pay",rcode="SERVFAIL"}', values: 0+150x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="pay"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="db"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="db",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="db"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="idle"}', values: 0+0x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="idle",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="idle"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="upstream"}', values: 0+300x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 1x60}
      - {series: 'dnsguard_workload_queries_total{instance="b",namespace="shop",workload="cart"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="b",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+3x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="b",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="b",namespace="shop",workload="pay"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="b",namespace="shop",workload="pay",rcode="SERVFAIL"}', values: 0+3x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="b",namespace="shop",workload="pay"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="b",rcode="SERVFAIL",source="upstream"}', values: 0+7x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="b"}', values: 0+0x60}
    promql_expr_test:
      - expr: &fired group without (alertstate, instance) (last_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNodeFailures",severity="critical",node="worker"}', value: 1}
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="pay"}', value: 1}
    alert_rule_test:
      - alertname: DNSGuardNodeFailures
        eval_time: 30m
        exp_alerts:
          - exp_labels: {instance: a, node: worker, severity: critical}
            exp_annotations:
              summary: "DNS is failing on worker: 5 queries per second get an error or no response."
              runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnodefailures

  - name: half of the workloads fail
    interval: 1m
    input_series:
      - *worker
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+9x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+9x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="pay"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="pay",rcode="SERVFAIL"}', values: 0+150x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="pay"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="db"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="db",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="db"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="web"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="web",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="web"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="upstream"}', values: 0+159x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+9x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="pay"}', value: 1}

  # Stale answers hide the outage from the clients on "quiet".
  - name: CoreDNS is down
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+300x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="upstream"}', values: 0+0x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+300x60}
      - {series: 'dnsguard_intercept_state_info{instance="a",state="outage"}', values: 1x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.1.0.53:53",transport="udp"}', values: 1x60}
      - {series: 'dnsguard_workload_queries_total{instance="b",namespace="shop",workload="cart"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="b",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="b",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="b",rcode="SERVFAIL",source="upstream"}', values: 0+0x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="b"}', values: 0+0x60}
      - {series: 'dnsguard_intercept_state_info{instance="b",state="outage"}', values: 1x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNodeFailures",severity="critical",node="worker"}', value: 1}
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}
          - {labels: '{alertname="DNSGuardUpstreamDown",severity="warning",node="worker",upstream="10.96.0.10:53",transport="udp"}', value: 1}

  - name: CoreDNS is down in observe mode
    interval: 1m
    input_series:
      - *worker
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+600x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+600x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="bypass"}', values: 0+0x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+600x60}
      - {series: 'dnsguard_intercept_state_info{instance="a",state="observing"}', values: 1x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNodeFailures",severity="critical",node="worker"}', value: 1}
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}
          - {labels: '{alertname="DNSGuardUpstreamDown",severity="warning",node="worker",upstream="10.96.0.10:53",transport="udp"}', value: 1}

  # A and AAAA, after three search-list steps. Each failed query is retried.
  - name: a third-party name gets SERVFAIL every 5 s, for the only workload
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+96x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+24x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="upstream"}', values: 0+24x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_intercept_state_info{instance="a",state="serving"}', values: 1x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 1x60}
      - {series: 'dnsguard_upstream_queries_total{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0+120x60}
      - {series: 'dnsguard_upstream_failures_total{instance="a",upstream="10.96.0.10:53",reason="rcode"}', values: 0+96x60}
      - {series: 'dnsguard_upstream_successful_retries_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="b",namespace="shop",workload="cart"}', values: 0+12x60}
      - {series: 'dnsguard_workload_responses_total{instance="b",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+3x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="b",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="b",namespace="shop",workload="pay"}', values: 0+12x60}
      - {series: 'dnsguard_workload_responses_total{instance="b",namespace="shop",workload="pay",rcode="SERVFAIL"}', values: 0+3x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="b",namespace="shop",workload="pay"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="b",rcode="SERVFAIL",source="upstream"}', values: 0+5x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="b"}', values: 0+0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}

  - name: the same on a node that is cut off while its pods reach kube-dns
    interval: 1m
    input_series:
      - *worker
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+96x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+24x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="bypass"}', values: 0+24x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_intercept_state_info{instance="a",state="node_cut_off"}', values: 1x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}
          - {labels: '{alertname="DNSGuardUpstreamDown",severity="warning",node="worker",upstream="10.96.0.10:53",transport="udp"}', value: 1}

  # dnsguard sends no probes for pods in this mode, so it never reaches the state node_cut_off.
  - name: the same in observe mode
    interval: 1m
    input_series:
      - *worker
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+96x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+24x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="bypass"}', values: 0+24x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="NXDOMAIN",source="bypass"}', values: 0+72x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_intercept_state_info{instance="a",state="observing"}', values: 1x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardClientFailures",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}
          - {labels: '{alertname="DNSGuardUpstreamDown",severity="warning",node="worker",upstream="10.96.0.10:53",transport="udp"}', value: 1}

  - name: a sidecar polls a missing Service, and a mail filter queries a blocklist
    interval: 1m
    input_series:
      - *worker
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="sidecar"}', values: 0+480x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="sidecar",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="sidecar",rcode="NXDOMAIN"}', values: 0+480x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="sidecar"}', values: 0+0x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="mail"}', values: 0+6000x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="mail",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="mail",rcode="NXDOMAIN"}', values: 0+6000x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="mail"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="upstream"}', values: 0+0x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="NXDOMAIN",source="upstream"}', values: 0+6480x60}
      - {series: 'dnsguard_workload_query_duration_seconds_count{instance="a",namespace="shop",workload="mail"}', values: 0+6000x60}
      - {series: 'dnsguard_workload_query_duration_seconds_bucket{instance="a",namespace="shop",workload="mail",le="0.5"}', values: 0+5990x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples: []

  # An external lookup every 2 s is 8 queries. Only A and AAAA are slow, once per TTL of 30 s.
  - name: CoreDNS's forwarder takes 1 s
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_workload_query_duration_seconds_count{instance="a",namespace="shop",workload="cart"}', values: 0+240x60}
      - {series: 'dnsguard_workload_query_duration_seconds_bucket{instance="a",namespace="shop",workload="cart",le="0.5"}', values: 0+236x60}
      - {series: 'dnsguard_workload_query_duration_seconds_count{instance="b",namespace="shop",workload="cart"}', values: 0+20x60}
      - {series: 'dnsguard_workload_query_duration_seconds_bucket{instance="b",namespace="shop",workload="cart",le="0.5"}', values: 0+18x60}
      - {series: 'dnsguard_workload_query_duration_seconds_count{instance="b",namespace="shop",workload="pay"}', values: 0+6000x60}
      - {series: 'dnsguard_workload_query_duration_seconds_bucket{instance="b",namespace="shop",workload="pay",le="0.5"}', values: 0+5950x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardClientLatency",severity="warning",node="worker",namespace="shop",workload="cart"}', value: 1}
    alert_rule_test:
      - alertname: DNSGuardClientLatency
        eval_time: 30m
        exp_alerts:
          - exp_labels: {instance: a, node: worker, severity: warning, namespace: shop, workload: cart}
            exp_annotations:
              summary: "1.667% of the DNS responses to shop/cart on worker take over 0.5 s."
              runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardclientlatency

  - name: observe mode
    interval: 1m
    input_series:
      - *worker
      - {series: 'dnsguard_intercept_state_info{instance="a",state="observing"}', values: 1x60}
      - {series: 'dnsguard_ready{instance="a"}', values: 1x60}
      - {series: 'dnsguard_intercept_bypassed_total{instance="a",reason="disabled"}', values: 0+6000x60}
      - {series: 'dnsguard_intercept_bypassed_total{instance="a",reason="upstream_unusable"}', values: 0+0x60}
      - {series: 'dnsguard_intercept_bypassed_total{instance="a",reason="daemon_down"}', values: 0+0x60}
      - {series: 'dnsguard_cache_misses_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_guard_flows{instance="a",verdict="stale"}', values: 3x60}
      - {series: 'dnsguard_guard_deleted_total{instance="a",reason="endpoint_gone"}', values: 0+0x60}
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 1x60}
      - {series: 'dnsguard_workload_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+6000x60}
      - {series: 'dnsguard_workload_responses_total{instance="a",namespace="shop",workload="cart",rcode="SERVFAIL"}', values: 0+0x60}
      - {series: 'dnsguard_workload_unanswered_queries_total{instance="a",namespace="shop",workload="cart"}', values: 0+0x60}
      - {series: 'dnsguard_responses_total{instance="a",rcode="SERVFAIL",source="bypass"}', values: 0+0x60}
      - {series: 'dnsguard_unanswered_queries_total{instance="a"}', values: 0+0x60}
      - {series: 'dnsguard_workload_query_duration_seconds_count{instance="a",namespace="shop",workload="cart"}', values: 0+6000x60}
      - {series: 'dnsguard_workload_query_duration_seconds_bucket{instance="a",namespace="shop",workload="cart",le="0.5"}', values: 0+6000x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples: []

  - name: kube-proxy is stopped and a DNS pod is replaced
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_guard_recreated_total{instance="a"}', values: 0+2x60}
      - {series: 'dnsguard_guard_recreated_total{instance="b"}', values: 0x40 500x20}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardKubeProxyLags",severity="warning",node="worker"}', value: 1}

  # The age of an established watch is 0, with or without bookmarks (TestAPISilent in internal/kube).
  - name: the API server is unreachable
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_snapshot_age_seconds{instance="a"}', values: 0+60x60}
      - {series: 'dnsguard_snapshot_age_seconds{instance="b"}', values: 0x20 0+60x5 0x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardWatchStale",severity="warning",node="worker"}', value: 1}

  - name: stale answers
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_responses_total{instance="a",rcode="NOERROR",source="stale"}', values: 0+600x60}
      - {series: 'dnsguard_responses_total{instance="b",rcode="NOERROR",source="stale"}', values: 0x20 500x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardServingStale",severity="warning",node="worker"}', value: 1}

  - name: nothing is scraped
    interval: 1m
    input_series:
      - {series: 'up{instance="a"}', values: 1x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardAbsent",severity="warning"}', value: 1}

  # The replacement of the pod does not start either.
  - name: a target is down
    interval: 1m
    input_series:
      - *quiet
      - {series: 'dnsguard_build_info{instance="a",node="worker",pod="old"}', values: 1x5 stale}
      - {series: 'up{instance="a",pod="old"}', values: 1x5 0x6 stale}
      - {series: 'up{instance="a",pod="new"}', values: _x12 0x48}
      - {series: 'up{instance="b"}', values: 1x20 0x3 1x40}
      - {series: 'up{instance="another-program"}', values: 0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardDown",severity="warning",node="worker"}', value: 1}
    alert_rule_test:
      - alertname: DNSGuardDown
        eval_time: 17m
        exp_alerts:
          - exp_labels: {instance: a, node: worker, severity: warning}
            exp_annotations:
              summary: "dnsguard on worker has been unreachable for ten minutes."
              runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguarddown

  - name: not ready
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_ready{instance="a"}', values: 1x10 0x50}
      - {series: 'dnsguard_ready{instance="b"}', values: 1x20 0x3 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNotReady",severity="warning",node="worker"}', value: 1}

  # The alert keeps firing, and does not become pending again.
  - name: two pods overlap
    interval: 1m
    input_series:
      - {series: 'dnsguard_build_info{instance="a",node="worker",pod="old",version="1"}', values: 1x20 stale}
      - {series: 'dnsguard_build_info{instance="a",node="worker",pod="new",version="2"}', values: _x18 1x42}
      - {series: 'dnsguard_ready{instance="a",pod="old"}', values: 0x20 stale}
      - {series: 'dnsguard_ready{instance="a",pod="new"}', values: _x18 0x42}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNotReady",severity="warning",node="worker"}', value: 1}
    alert_rule_test:
      - alertname: DNSGuardNotReady
        eval_time: 22m
        exp_alerts:
          - exp_labels: {instance: a, node: worker, severity: warning}
            exp_annotations:
              summary: "dnsguard on worker has not been ready for five minutes."
              runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnotready

  - name: the pod is gone
    interval: 1m
    input_series:
      - *quiet
      - {series: 'dnsguard_build_info{instance="a",node="worker"}', values: 1x20 stale}
      - {series: 'dnsguard_intercept_bypassed_total{instance="a",reason="ring_full"}', values: 0x17 200x2 stale}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardTooSlow",severity="warning",node="worker"}', value: 1}
    alert_rule_test:
      - alertname: DNSGuardTooSlow
        eval_time: 23m
        exp_alerts:
          - exp_labels: {instance: a, node: worker, severity: warning}
            exp_annotations:
              summary: "208.3 queries on worker bypassed dnsguard because it did not keep up."
              runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardtooslow

  - name: a new node reuses an address
    interval: 1m
    input_series:
      - {series: 'dnsguard_build_info{instance="a",node="deleted"}', values: 1x10 stale}
      - {series: 'dnsguard_build_info{instance="a",node="worker"}', values: _x12 1x48}
      - {series: 'dnsguard_ready{instance="a"}', values: 1x10 stale 0x48}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNotReady",severity="warning",node="worker"}', value: 1}

  - name: the node name is not configured
    interval: 1m
    input_series:
      - {series: 'dnsguard_build_info{instance="a"}', values: 1x60}
      - {series: 'dnsguard_ready{instance="a"}', values: 0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNotReady",severity="warning"}', value: 1}

  - name: a configuration is refused
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_config_last_reload_successful{instance="a"}', values: 1x10 0x50}
      - {series: 'dnsguard_config_last_reload_successful{instance="b"}', values: 1x10 0x3 1x50}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardConfigRefused",severity="warning",node="worker"}', value: 1}

  - name: a configuration needs a restart
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_config_restart_required{instance="a"}', values: 0x5 1x95}
      - {series: 'dnsguard_config_restart_required{instance="b"}', values: 0x5 1x30 0x65}
    promql_expr_test:
      - expr: *fired
        eval_time: 100m
        exp_samples:
          - {labels: '{alertname="DNSGuardRestartRequired",severity="info",node="worker"}', value: 1}

  - name: load is shed
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_shed_total{instance="a",reason="in_flight"}', values: 0+6x60}
      - {series: 'dnsguard_shed_total{instance="b",reason="in_flight"}', values: 7x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardOverload",severity="warning",node="worker",reason="in_flight"}', value: 1}

  - name: the receive buffer is full
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_socket_drops_total{instance="a",address="169.254.20.53:9553"}', values: 0+6x60}
      - {series: 'dnsguard_socket_drops_total{instance="b",address="169.254.20.53:9553"}', values: 7x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardSocketDrops",severity="warning",node="worker"}', value: 1}

  - name: the cache is full
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_cache_evictions_total{instance="a"}', values: 0+600x60}
      - {series: 'dnsguard_cache_evictions_total{instance="b"}', values: 0+6x60}
      - {series: 'dnsguard_cache_bytes{instance="a"}', values: 99x60}
      - {series: 'dnsguard_cache_limit_bytes{instance="a"}', values: 100x60}
      - {series: 'dnsguard_cache_bytes{instance="b"}', values: 99x60}
      - {series: 'dnsguard_cache_limit_bytes{instance="b"}', values: 100x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardCacheSmall",severity="info",node="worker"}', value: 1}

  - name: upstream queries time out
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_upstream_failures_total{instance="a",upstream="10.96.0.10:53",reason="timeout"}', values: 0+60x60}
      - {series: 'dnsguard_upstream_failures_total{instance="b",upstream="10.96.0.10:53",reason="timeout"}', values: 0+6x60}
      - {series: 'dnsguard_upstream_queries_total{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0+600x60}
      - {series: 'dnsguard_upstream_queries_total{instance="b",upstream="10.96.0.10:53",transport="udp"}', values: 0+600x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardUpstreamFailing",severity="warning",node="worker",upstream="10.96.0.10:53"}', value: 1}

  - name: one DNS pod returns SERVFAIL
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_upstream_failures_total{instance="a",upstream="10.96.0.10:53",reason="rcode"}', values: 0+60x60}
      - {series: 'dnsguard_upstream_failures_total{instance="b",upstream="10.96.0.10:53",reason="rcode"}', values: 0+60x60}
      - {series: 'dnsguard_upstream_queries_total{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0+600x60}
      - {series: 'dnsguard_upstream_queries_total{instance="b",upstream="10.96.0.10:53",transport="udp"}', values: 0+600x60}
      - {series: 'dnsguard_upstream_successful_retries_total{instance="a"}', values: 0+60x60}
      - {series: 'dnsguard_upstream_successful_retries_total{instance="b"}', values: 0+1x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardUpstreamFailing",severity="warning",node="worker",upstream="10.96.0.10:53"}', value: 1}

  - name: a health check fails
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_upstream_up{instance="a",upstream="10.96.0.10:53",transport="udp"}', values: 0x60}
      - {series: 'dnsguard_upstream_up{instance="b",upstream="10.96.0.10:53",transport="udp"}', values: 1x20 0x3 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardUpstreamDown",severity="warning",node="worker",upstream="10.96.0.10:53",transport="udp"}', value: 1}

  - name: responses are spoofed
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_upstream_mismatched_responses_total{instance="a",upstream="10.96.0.10:53"}', values: 0+6x60}
      - {series: 'dnsguard_upstream_mismatched_responses_total{instance="b",upstream="10.96.0.10:53"}', values: 5x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardWrongAnswers",severity="warning",node="worker",upstream="10.96.0.10:53"}', value: 1}

  - name: cache misses are reinjected
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_intercept_bypassed_total{instance="a",reason="upstream_unusable"}', values: 0+90x60}
      - {series: 'dnsguard_intercept_bypassed_total{instance="b",reason="upstream_unusable"}', values: 0+60x60}
      - {series: 'dnsguard_cache_misses_total{instance="a"}', values: 0+96x60}
      - {series: 'dnsguard_cache_misses_total{instance="b"}', values: 0+600x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardHighReinjectRate",severity="warning",node="worker"}', value: 1}

  - name: interception is off
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_intercept_active{instance="a",address="10.96.0.10:53"}', values: 0x60}
      - {series: 'dnsguard_intercept_active{instance="b",address="10.96.0.10:53"}', values: 1x20 0x5 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardNotIntercepting",severity="warning",node="worker",address="10.96.0.10:53"}', value: 1}

  - name: the daemon does not keep up
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_intercept_bypassed_total{instance="a",reason="daemon_slow"}', values: 0x50 200x10}
      - {series: 'dnsguard_intercept_bypassed_total{instance="b",reason="denied"}', values: 0x50 200x10}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardTooSlow",severity="warning",node="worker"}', value: 1}

  - name: the guard cannot delete flows
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_guard_errors_total{instance="a",op="delete"}', values: 0+1x60}
      - {series: 'dnsguard_guard_errors_total{instance="b",op="delete"}', values: 0x40 1x20}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardGuardErrors",severity="warning",node="worker",op="delete"}', value: 1}

  - name: the conntrack table is almost full
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_conntrack_limit{instance="a"}', values: 100x60}
      - {series: 'dnsguard_conntrack_limit{instance="b"}', values: 0x60}
      - {series: 'dnsguard_conntrack_entries{instance="a"}', values: 95x60}
      - {series: 'dnsguard_conntrack_entries{instance="b"}', values: 95x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardConntrackFull",severity="warning",node="worker"}', value: 1}

  - name: conntrack insertion races
    interval: 1m
    input_series:
      - *worker
      - *quiet
      - {series: 'dnsguard_conntrack_insert_failed_total{instance="a"}', values: 0+600x60}
      - {series: 'dnsguard_conntrack_insert_failed_total{instance="b"}', values: 0+6x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="DNSGuardInsertFailed",severity="info",node="worker"}', value: 1}
