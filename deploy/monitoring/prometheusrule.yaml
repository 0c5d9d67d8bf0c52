# Made of rules.yaml by the tests: go test . -update
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: dnsguard
  namespace: kube-system
  labels: {app.kubernetes.io/name: dnsguard}
spec:
  groups:
    - name: dnsguard-process
      rules:
        - alert: DNSGuardAbsent
          expr: absent(dnsguard_build_info)
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "No dnsguard is scraped anywhere."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardabsent
        # A target whose pages were dnsguard's within a day: it crashes again and again, or
        # the port is not reached. Its instance is the node's, so the next pod has the same.
        - alert: DNSGuardDown
          expr: up == 0 and on (instance) last_over_time(dnsguard_build_info[1d])
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.instance }} has not been scraped for ten minutes."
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
            summary: "dnsguard on {{ $labels.instance }} refused its configuration and goes on with an older one."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardconfigrefused
        - alert: DNSGuardRestartRequired
          expr: dnsguard_config_restart_required == 1
          for: 1h
          labels: {severity: info}
          annotations:
            summary: "dnsguard on {{ $labels.instance }} goes on with an older configuration until it is restarted."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardrestartrequired
        - alert: DNSGuardWatchStale
          expr: dnsguard_snapshot_age_seconds > 180
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.instance }} has not heard the API server for {{ $value | humanizeDuration }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardwatchstale
    - name: dnsguard-queries
      rules:
        - alert: DNSGuardOverload
          expr: sum by (instance, reason) (rate(dnsguard_shed_total[5m])) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.instance }} turns queries away: {{ $labels.reason }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardoverload
        - alert: DNSGuardSocketDrops
          expr: sum by (instance) (rate(dnsguard_socket_drops_total[5m])) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The kernel on {{ $labels.instance }} drops queries because dnsguard does not read them in time."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardsocketdrops
        - alert: DNSGuardCacheSmall
          expr: |-
            rate(dnsguard_cache_evictions_total[15m]) > 1
            and dnsguard_cache_bytes / dnsguard_cache_limit_bytes > 0.95
          for: 30m
          labels: {severity: info}
          annotations:
            summary: "The cache on {{ $labels.instance }} is full and evicts {{ $value | humanize }} answers a second."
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
            summary: "{{ $value | humanizePercentage }} of the questions from {{ $labels.instance }} to {{ $labels.upstream }} come to nothing."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardupstreamfailing
        - alert: DNSGuardUpstreamDown
          expr: dnsguard_upstream_up == 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.upstream }} does not answer {{ $labels.instance }} over {{ $labels.transport }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardupstreamdown
        - alert: DNSGuardWrongAnswers
          expr: |-
            sum by (instance, upstream) (rate(dnsguard_upstream_mismatched_responses_total[5m])) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "Messages on {{ $labels.instance }} that claim to be from {{ $labels.upstream }} answer what was not asked."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardwronganswers
    - name: dnsguard-interception
      rules:
        # More than half of the misses have no good answer: the way from this node to CoreDNS is cut,
        # or CoreDNS fails. In trouble most of them are not even asked (budget).
        - alert: DNSGuardHighReinjectRate
          expr: |-
            (sum by (instance) (rate(dnsguard_intercept_bypassed_total{reason=~"given_back|budget"}[5m]))
              > 0.5 * sum by (instance) (rate(dnsguard_cache_misses_total[5m]))) > 0.1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.instance }} gets no good answers: {{ $value | humanize }} queries a second go on by the ordinary path."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardhighreinjectrate
        - alert: DNSGuardNotIntercepting
          expr: dnsguard_intercept_active == 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Queries to {{ $labels.address }} on {{ $labels.instance }} take the ordinary path."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardnotintercepting
        - alert: DNSGuardTooSlow
          expr: 'sum by (instance) (increase(dnsguard_intercept_bypassed_total{reason=~"heartbeat|unread|full"}[15m])) > 100'
          labels: {severity: warning}
          annotations:
            summary: "dnsguard on {{ $labels.instance }} is too slow: {{ $value | humanize }} queries took the ordinary path."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardtooslow
    - name: dnsguard-guard
      rules:
        - alert: DNSGuardKubeProxyLags
          expr: increase(dnsguard_guard_recreated_total[10m]) > 10
          labels: {severity: warning}
          annotations:
            summary: "kube-proxy on {{ $labels.instance }} goes on making flows to DNS pods that are gone."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardkubeproxylags
        - alert: DNSGuardGuardErrors
          expr: sum by (instance, op) (rate(dnsguard_guard_errors_total[5m])) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "The guard on {{ $labels.instance }} fails to {{ $labels.op }}."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardguarderrors
    - name: dnsguard-conntrack
      rules:
        - alert: DNSGuardConntrackFull
          expr: dnsguard_conntrack_entries / (dnsguard_conntrack_limit > 0) > 0.9
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: "The connection tracking table of {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardconntrackfull
        - alert: DNSGuardInsertFailed
          expr: rate(dnsguard_conntrack_insert_failed_total[5m]) > 1
          for: 15m
          labels: {severity: info}
          annotations:
            summary: "{{ $labels.instance }} drops packets whose flow is tracked twice: look-ups of 5 s."
            runbook_url: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#dnsguardinsertfailed
