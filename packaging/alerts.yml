# Alert rules for Prometheus: name this file under rule_files (docs/operations/monitoring.md).
groups:
  - name: wukongim
    rules:
      - alert: WuKongIMDown
        expr: up == 0 and on (job, instance) last_over_time(wukongim_build_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: The last lines of its log say why.
      - alert: WuKongIMDiskFull
        expr: wukongim_storage_space_low == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses messages for want of space"
          description: Free some space or enlarge the disk. Nothing has to be restarted.
      - alert: WuKongIMSlotsLeaderless
        expr: wukongim_cluster_slots_leaderless > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader for some slots"
          description: Their users and channels are not served. GET /cluster/status says which nodes are missing.
      - alert: WuKongIMSendsFailing
        expr: rate(wukongim_sends_refused_total{reason="SystemError"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} keeps answering messages with SystemError"
          description: Look at its disk, its load and the other nodes.
      - alert: WuKongIMDiskLow
        expr: predict_linear(wukongim_storage_free_bytes[6h], 86400) < wukongim_storage_reserve_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will run out of space within a day"
          description: Enlarge the disk, or keep fewer messages.
      - alert: WuKongIMDataCorrupt
        expr: wukongim_storage_corruption_errors_total > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has met damaged data"
          description: Its log names the files, and docs/internals/storage.md says what to do.
      - alert: WuKongIMNodeUnlinked
        expr: wukongim_cluster_nodes_unlinked > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no link to another node"
          description: The next failure may stop the service.
      - alert: WuKongIMSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(wukongim_sendack_seconds_bucket[5m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes over a second for one SENDACK in a hundred"
          description: Look at the time of its syncs, at its processor, and at those who check messages.
      - alert: WuKongIMHookFailing
        expr: wukongim_feed_failing == 1 and wukongim_feed_waiting > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot tell {{ $labels.receiver }} of {{ $labels.event }}"
          description: The command `wukongim hooks` says why.
      - alert: WuKongIMDeadLetters
        expr: increase(wukongim_feed_dead_lettered_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gave up calls to {{ $labels.receiver }}"
          description: The command `wukongim hooks list` shows them.
      - alert: WuKongIMInterceptorFailing
        expr: wukongim_interceptor_breaker_open == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets no answers from {{ $labels.receiver }}"
          description: What it has to check is refused, or passes unchecked.
      - alert: WuKongIMFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) wukongim_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has nearly as many files open as it may"
          description: Raise LimitNOFILE, or add a node.
