# Generated from rules.yaml: go test . -update
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: dnsguard
  namespace: kube-system
  labels: {app.kubernetes.io/name: dnsguard}
spec:
  groups:
    - name: dnsguard-nodes
      rules:
        # The node's name, for the alerts to join with. There is exactly one series per instance, also
        # while two pods overlap, while none is scraped, and when a new node reuses an address.
        - record: instance:dnsguard_node:info
          expr: |-
            topk by (instance) (1, group by (instance, node) (dnsguard_build_info))
            or on (instance) topk by (instance) (1, group by (instance, node) (last_over_time(dnsguard_build_info[20m])))
    - name: dnsguard-clients
      rules:
        # The share of failed queries of each workload that sent any.
        - record: workload:dnsguard_failures:ratio_rate5m
          expr: |-
            (
              sum by (instance, namespace, workload) (rate(dnsguard_workload_responses_total{rcode!~"NOERROR|NXDOMAIN"}[5m]))
                + sum by (instance, namespace, workload) (rate(dnsguard_workload_unanswered_queries_total[5m]))
            ) / (sum by (instance, namespace, workload) (rate(dnsguard_workload_queries_total[5m])) > 0)
        # The only alert that pages. Clients see failures, and there is evidence that the cause is not one
        # workload's own: most workloads fail (at least two), or kube-dns answers neither the node nor pods.
        - alert: DNSGuardNodeFailures
          expr: |-
            (
              sum by (instance) (rate(dnsguard_responses_total{rcode!~"NOERROR|NXDOMAIN"}[5m]))
                + sum by (instance) (rate(dnsguard_unanswered_queries_total[5m])) > 0.1
              and on (instance) (
                (count by (instance) (workload:dnsguard_failures:ratio_rate5m > 0.02) > 1)
                  / count by (instance) (workload:dnsguard_failures:ratio_rate5m) > 0.5
                or dnsguard_intercept_state_info{state="outage"}
                or (
                  max by (instance) (dnsguard_upstream_up) == 0
                  unless on (instance) dnsguard_intercept_state_info{state="node_cut_off"}
                  unless on (instance) rate(dnsguard_responses_total{source="bypass",rcode=~"NOERROR|NXDOMAIN"}[2m]) > 0
                )
              )
            ) * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: "DNS is failing on {{ $labels.node }}: {{ $value | humanize }} queries per second get an error or no response."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnodefailures
        # Per node, so that healthy replicas elsewhere do not hide a broken one. The ratio is low
        # because search-list steps make up most queries even when every lookup fails.
        - alert: DNSGuardClientFailures
          expr: |-
            (
              workload:dnsguard_failures:ratio_rate5m > 0.02
              and workload:dnsguard_failures:ratio_rate5m
                * sum by (instance, namespace, workload) (rate(dnsguard_workload_queries_total[5m])) > 0.1
            ) * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the DNS queries of {{ $labels.namespace }}/{{ $labels.workload }} on {{ $labels.node }} fail."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardclientfailures
        # At least 3 responses a minute and 1%, as in `dnsguard status`. Cache hits and search-list
        # steps are fast even when every external lookup is slow.
        - alert: DNSGuardClientLatency
          expr: |-
            (
              (
                sum by (instance, namespace, workload) (increase(dnsguard_workload_query_duration_seconds_count[5m]))
                  - sum by (instance, namespace, workload) (increase(dnsguard_workload_query_duration_seconds_bucket{le="0.5"}[5m]))
                  >= 15
              ) / sum by (instance, namespace, workload) (increase(dnsguard_workload_query_duration_seconds_count[5m])) >= 0.01
            ) * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the DNS responses to {{ $labels.namespace }}/{{ $labels.workload }} on {{ $labels.node }} take over 0.5 s."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardclientlatency
        - alert: DNSGuardServingStale
          expr: |-
            (sum by (instance) (rate(dnsguard_responses_total{source="stale"}[5m])) > 0.1)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.node }} is serving expired answers."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardservingstale
    - name: dnsguard-process
      rules:
        - alert: DNSGuardAbsent
          expr: absent(dnsguard_build_info)
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "No dnsguard instance is being scraped."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardabsent
        # A target that is down has only `up`, so its earlier series identify it and its node.
        - alert: DNSGuardDown
          expr: |-
            group by (instance, node) (last_over_time(dnsguard_build_info[1d]))
            and on (instance) max by (instance) (up) == 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.node }} has been unreachable for ten minutes."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguarddown
        - alert: DNSGuardNotReady
          expr: |-
            (max by (instance) (dnsguard_ready) == 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.node }} has not been ready for five minutes."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnotready
        - alert: DNSGuardConfigRefused
          expr: |-
            (min by (instance) (dnsguard_config_last_reload_successful) == 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.node }} rejected its new configuration."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardconfigrefused
        - alert: DNSGuardRestartRequired
          expr: |-
            (max by (instance) (dnsguard_config_restart_required) == 1)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 1h
          labels: {severity: info}
          annotations:
            summary: "dnsguard on {{ $labels.node }} needs a restart to apply its configuration."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardrestartrequired
        - alert: DNSGuardWatchStale
          expr: |-
            (min by (instance) (dnsguard_snapshot_age_seconds) > 180)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.node }} has been unable to watch the API server for {{ $value | humanizeDuration }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardwatchstale
    - name: dnsguard-queries
      rules:
        - alert: DNSGuardOverload
          expr: |-
            (sum by (instance, reason) (rate(dnsguard_shed_total[5m])) > 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.node }} is shedding load: {{ $labels.reason }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardoverload
        - alert: DNSGuardSocketDrops
          expr: |-
            (sum by (instance) (rate(dnsguard_socket_drops_total[5m])) > 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The listener on {{ $labels.node }} is dropping queries because its receive buffer is full."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardsocketdrops
        - alert: DNSGuardCacheSmall
          expr: |-
            (
              sum by (instance) (rate(dnsguard_cache_evictions_total[15m])) > 1
              and max by (instance) (dnsguard_cache_bytes / dnsguard_cache_limit_bytes) > 0.95
            ) * on (instance) group_left (node) instance:dnsguard_node:info
          for: 30m
          labels: {severity: info}
          annotations:
            summary: "The cache on {{ $labels.node }} is full and evicts {{ $value | humanize }} entries per second."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardcachesmall
    - name: dnsguard-upstream
      rules:
        # An error response is the server's fault only if a retry succeeds. Otherwise it is the name's.
        - alert: DNSGuardUpstreamFailing
          expr: |-
            (
              sum by (instance, upstream) (
                rate(dnsguard_upstream_failures_total{reason!="rcode"}[5m])
                or rate(dnsguard_upstream_failures_total{reason="rcode"}[5m])
                  and on (instance) rate(dnsguard_upstream_successful_retries_total[5m]) > 0.05
              ) / sum by (instance, upstream) (rate(dnsguard_upstream_queries_total[5m])) > 0.05
              and sum by (instance, upstream) (rate(dnsguard_upstream_queries_total[5m])) > 1
            ) * on (instance) group_left (node) instance:dnsguard_node:info
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the queries from {{ $labels.node }} to {{ $labels.upstream }} fail."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardupstreamfailing
        - alert: DNSGuardUpstreamDown
          expr: |-
            (max by (instance, upstream, transport) (dnsguard_upstream_up) == 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.upstream }} does not respond to {{ $labels.node }} over {{ $labels.transport }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardupstreamdown
        - alert: DNSGuardWrongAnswers
          expr: |-
            (sum by (instance, upstream) (rate(dnsguard_upstream_mismatched_responses_total[5m])) > 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.node }} receives mismatched responses from {{ $labels.upstream }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardwronganswers
    - name: dnsguard-interception
      rules:
        # More than half of the cache misses are reinjected.
        - alert: DNSGuardHighReinjectRate
          expr: |-
            (
              (sum by (instance) (rate(dnsguard_intercept_bypassed_total{reason=~"upstream_unusable|overload"}[5m]))
                > 0.5 * sum by (instance) (rate(dnsguard_cache_misses_total[5m]))) > 0.1
            ) * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.node }} is reinjecting {{ $value | humanize }} queries per second."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardhighreinjectrate
        - alert: DNSGuardNotIntercepting
          expr: |-
            (max by (instance, address) (dnsguard_intercept_active) == 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Queries to {{ $labels.address }} on {{ $labels.node }} are not intercepted."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnotintercepting
        - alert: DNSGuardTooSlow
          expr: |-
            (sum by (instance) (increase(dnsguard_intercept_bypassed_total{reason=~"daemon_down|daemon_slow|ring_full"}[15m])) > 100)
            * on (instance) group_left (node) instance:dnsguard_node:info
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | humanize }} queries on {{ $labels.node }} bypassed dnsguard because it did not keep up."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardtooslow
    - name: dnsguard-guard
      rules:
        - alert: DNSGuardKubeProxyLags
          # A burst is normal: kube-proxy takes up to a second to apply an endpoint change.
          expr: |-
            (sum by (instance) (rate(dnsguard_guard_recreated_total[2m])) > 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "kube-proxy on {{ $labels.node }} still routes new flows to removed DNS pods."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardkubeproxylags
        - alert: DNSGuardGuardErrors
          expr: |-
            (sum by (instance, op) (rate(dnsguard_guard_errors_total[5m])) > 0)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "The guard's {{ $labels.op }} operation is failing on {{ $labels.node }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardguarderrors
    - name: dnsguard-conntrack
      rules:
        - alert: DNSGuardConntrackFull
          expr: |-
            (max by (instance) (dnsguard_conntrack_entries / (dnsguard_conntrack_limit > 0)) > 0.9)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The conntrack table on {{ $labels.node }} is {{ $value | humanizePercentage }} full."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardconntrackfull
        - alert: DNSGuardInsertFailed
          expr: |-
            (max by (instance) (rate(dnsguard_conntrack_insert_failed_total[5m])) > 1)
            * on (instance) group_left (node) instance:dnsguard_node:info
          for: 15m
          labels: {severity: info}
          annotations:
            summary: "{{ $labels.node }} is dropping packets in conntrack insertion races."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardinsertfailed
