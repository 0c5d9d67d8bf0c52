# Alerts on the metrics in docs/metrics.md. docs/runbook.md has a section for each.
# prometheusrule.yaml and the chart's copy are generated from this file.
groups:
  - name: dnsguard-clients
    rules:
      # Per node, so that healthy replicas elsewhere do not hide a broken one. The ratio is low
      # because search-list steps make up most queries even when every lookup fails.
      - alert: DNSGuardClientFailures
        expr: |-
          (
            sum by (instance, namespace, workload) (rate(dnsguard_workload_responses_total{rcode!~"NOERROR|NXDOMAIN"}[5m]))
              + sum by (instance, namespace, workload) (rate(dnsguard_workload_unanswered_queries_total[5m]))
              > 0.1
          ) / sum by (instance, namespace, workload) (rate(dnsguard_workload_queries_total[5m])) > 0.02
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the DNS queries of {{ $labels.namespace }}/{{ $labels.workload }} on {{ $labels.instance }} fail."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardclientfailures
      - alert: DNSGuardServingStale
        expr: sum by (instance) (rate(dnsguard_responses_total{source="stale"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} is serving expired answers."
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
      # The instance is the node's address, so it survives the replacement of a pod.
      - alert: DNSGuardDown
        expr: up == 0 and on (instance) last_over_time(dnsguard_build_info[1d])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} has been unreachable for ten minutes."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguarddown
      - alert: DNSGuardNotReady
        expr: dnsguard_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} has not been ready for five minutes."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnotready
      - alert: DNSGuardConfigRefused
        expr: dnsguard_config_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} rejected its new configuration."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardconfigrefused
      - alert: DNSGuardRestartRequired
        expr: dnsguard_config_restart_required == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} needs a restart to apply its configuration."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardrestartrequired
      - alert: DNSGuardWatchStale
        expr: dnsguard_snapshot_age_seconds > 180
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} has had no update from the API server for {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardwatchstale
  - name: dnsguard-queries
    rules:
      - alert: DNSGuardOverload
        expr: sum by (instance, reason) (rate(dnsguard_shed_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} is shedding load: {{ $labels.reason }}."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardoverload
      - alert: DNSGuardSocketDrops
        expr: sum by (instance) (rate(dnsguard_socket_drops_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The listener on {{ $labels.instance }} is dropping queries because its receive buffer is full."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardsocketdrops
      - alert: DNSGuardCacheSmall
        expr: |-
          rate(dnsguard_cache_evictions_total[15m]) > 1
          and dnsguard_cache_bytes / dnsguard_cache_limit_bytes > 0.95
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "The cache on {{ $labels.instance }} is full and evicts {{ $value | humanize }} entries per second."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardcachesmall
  - name: dnsguard-upstream
    rules:
      - alert: DNSGuardUpstreamFailing
        expr: |-
          sum by (instance, upstream) (rate(dnsguard_upstream_failures_total[5m]))
            / sum by (instance, upstream) (rate(dnsguard_upstream_queries_total[5m])) > 0.05
          and sum by (instance, upstream) (rate(dnsguard_upstream_queries_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the queries from {{ $labels.instance }} to {{ $labels.upstream }} fail."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardupstreamfailing
      - alert: DNSGuardUpstreamDown
        expr: dnsguard_upstream_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.upstream }} does not respond to {{ $labels.instance }} over {{ $labels.transport }}."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardupstreamdown
      - alert: DNSGuardWrongAnswers
        expr: |-
          sum by (instance, upstream) (rate(dnsguard_upstream_mismatched_responses_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} receives mismatched responses from {{ $labels.upstream }}."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardwronganswers
  - name: dnsguard-interception
    rules:
      # More than half of the cache misses are reinjected.
      - alert: DNSGuardHighReinjectRate
        expr: |-
          (sum by (instance) (rate(dnsguard_intercept_bypassed_total{reason=~"upstream_unusable|overload"}[5m]))
            > 0.5 * sum by (instance) (rate(dnsguard_cache_misses_total[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "dnsguard on {{ $labels.instance }} is reinjecting {{ $value | humanize }} queries per second."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardhighreinjectrate
      - alert: DNSGuardNotIntercepting
        expr: dnsguard_intercept_active == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Queries to {{ $labels.address }} on {{ $labels.instance }} are not intercepted."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnotintercepting
      - alert: DNSGuardTooSlow
        expr: 'sum by (instance) (increase(dnsguard_intercept_bypassed_total{reason=~"daemon_down|daemon_slow|ring_full"}[15m])) > 100'
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} queries on {{ $labels.instance }} bypassed dnsguard because it did not keep up."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardtooslow
  - name: dnsguard-guard
    rules:
      - alert: DNSGuardKubeProxyLags
        # A burst is normal: kube-proxy takes up to a second to apply an endpoint change.
        expr: rate(dnsguard_guard_recreated_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "kube-proxy on {{ $labels.instance }} still routes new flows to removed DNS pods."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardkubeproxylags
      - alert: DNSGuardGuardErrors
        expr: sum by (instance, op) (rate(dnsguard_guard_errors_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The guard's {{ $labels.op }} operation is failing on {{ $labels.instance }}."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardguarderrors
  - name: dnsguard-conntrack
    rules:
      - alert: DNSGuardConntrackFull
        expr: dnsguard_conntrack_entries / (dnsguard_conntrack_limit > 0) > 0.9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The conntrack table on {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardconntrackfull
      - alert: DNSGuardInsertFailed
        expr: rate(dnsguard_conntrack_insert_failed_total[5m]) > 1
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} is dropping packets in conntrack insertion races."
          runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardinsertfailed
