# Prometheus alerting rules. Add this file to rule_files. See docs/operations/monitoring.md.
groups:
  - name: wukongim
    rules:
      - alert: WuKongIMDown
        expr: up == 0 and on (job, instance) last_over_time(wukongim_build_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: Prometheus cannot scrape the node. Check the last lines of the node's log for the cause.
      - alert: WuKongIMDiskFull
        expr: wukongim_storage_space_low == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting messages because its disk is full"
          description: Free disk space or enlarge the disk. No restart is needed.
      - alert: WuKongIMImpaired
        expr: wukongim_impaired == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is impaired: {{ $labels.reason }}"
          description: >-
            The other nodes take over if they can. For data_corrupt, store_rolled_back and store_unverified, apply the
            remedy in the node's log. Otherwise, remove the cause; the node then returns by itself.
      - alert: WuKongIMSlotsLeaderless
        # A withdrawn node may not know the leaders that the other nodes have. WuKongIMImpaired reports that node.
        expr: wukongim_cluster_slots_leaderless > 0 unless wukongim_withdrawn == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports slots without a leader"
          description: Users and channels in these slots are unavailable. GET /cluster/status shows the missing nodes.
      - alert: WuKongIMSendsFailing
        expr: rate(wukongim_sends_refused_total{reason="SystemError"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting messages with SystemError"
          description: Check the node's disk and load, and the state of the other nodes.
      - alert: WuKongIMDiskLow
        expr: predict_linear(wukongim_storage_free_bytes[6h], 86400) < wukongim_storage_reserve_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is predicted to run out of disk space within a day"
          description: Enlarge the disk, or set retention rules that keep fewer messages.
      - alert: WuKongIMDataCorrupt
        expr: wukongim_storage_corruption_errors_total > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has detected data corruption"
          description: >-
            A read, a compaction or the scrub has found it, and the node's log names the files. In a cluster, run
            `wukongim cluster repair ID`. For a standalone node, see docs/internals/storage.md.
      - alert: WuKongIMRaftAlarm
        expr: wukongim_raft_alarms_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has detected a violated Raft invariant"
          description: >-
            Acknowledged data may be lost. Check whether a node's disk was rolled back or has lost writes. The alert
            fires until this node restarts.
      - alert: WuKongIMNodeUnlinked
        expr: wukongim_cluster_nodes_unlinked > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is disconnected from another node"
          description: One more node failure may make the service unavailable.
      - alert: WuKongIMUnderReplicated
        expr: sum without (shard) (wukongim_slots_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leads slots with a replica that is not in sync"
          description: Do not stop another node. `wukongim cluster status` shows which node is behind, and its progress.
      - alert: WuKongIMMoveBlocked
        expr: sum without (shard) (wukongim_slot_moves_blocked) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leads slots whose move is blocked"
          description: "`wukongim cluster status` names the cause. See docs/operations/runbook.md#unblock-a-move."
      - alert: WuKongIMChangeStalled
        # A large slot can take long without a new topology version, but then some node of the cluster copies data.
        expr: wukongim_cluster_changes_pending > 0 and changes(wukongim_cluster_topology_version[15m]) == 0 unless on (job) increase(wukongim_sync_bytes_copied_total[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a change of the cluster that makes no progress"
          description: "`wukongim cluster status` names the cause. See docs/operations/runbook.md#unblock-a-move."
      - alert: WuKongIMClockSkew
        expr: abs(wukongim_clock_offset_seconds) > 2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of other nodes"
          description: Deletion by age is suspended on this node. Synchronize the clocks, for example with NTP.
      - alert: WuKongIMClockJumped
        expr: wukongim_clock_jump_seconds > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} has jumped ahead"
          description: Deletion by age is suspended. Correct the date, or run `wukongim cluster confirm-clock`.
      - alert: WuKongIMSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(wukongim_sendack_seconds_bucket[5m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a P99 SENDACK latency above 1 second"
          description: Check the node's disk sync latency and CPU usage, and the latency of its interceptors.
      - alert: WuKongIMQueueNearlyFull
        expr: max by (instance, pool, queue) (wukongim_pool_queue_length / wukongim_pool_queue_capacity) >= 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} of the {{ $labels.pool }} pool on {{ $labels.instance }} is 80% full"
          description: A full queue rejects or delays events. The node's log has the details, such as the channel.
      - alert: WuKongIMNewChannelsRejected
        expr: sum by (instance) (rate(wukongim_activation_refusals_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects messages because it cannot load their channels fast enough"
          description: The node lacks CPU, disk speed or memory for channels. See docs/operations/operating.md#overload.
      # The sum ignores clients that move between nodes. Below 5 messages per second, the rate is too noisy.
      - alert: WuKongIMMessageRateHalved
        expr: sum by (job) (rate(wukongim_sends_routed_total[5m])) < 0.55 * (sum by (job) (rate(wukongim_sends_routed_total[30m] offset 10m)) > 5)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The message rate of {{ $labels.job }} has suddenly halved"
          description: Clients may not reach the server. Check DNS, the load balancer, certificates and failed logins.
      - alert: WuKongIMHandlerSlow
        expr: histogram_quantile(0.99, rate(wukongim_handler_duration_seconds_bucket[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Handler {{ $labels.chain }}/{{ $labels.handler }} on {{ $labels.instance }} takes over 1 second"
          description: See "Queues and handlers" in docs/operations/monitoring.md for what this handler waits for.
      - alert: WuKongIMHandlerFailing
        expr: rate(wukongim_handler_errors_total{handler=~"quorum_wait|route|enqueue|append|commit_wait|dispatch|confirm_wait"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Handler {{ $labels.chain }}/{{ $labels.handler }} on {{ $labels.instance }} keeps failing"
          description: The errors of this handler mean overload, a full disk or lost leadership, not invalid requests.
      - alert: WuKongIMHookFailing
        expr: wukongim_feed_failing == 1 and wukongim_feed_waiting > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot deliver {{ $labels.event }} events to {{ $labels.receiver }}"
          description: Run `wukongim hooks` to see the error.
      - alert: WuKongIMDeadLetters
        expr: increase(wukongim_feed_dead_lettered_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} abandoned calls to {{ $labels.receiver }}"
          description: The undelivered events are stored as dead letters. Run `wukongim hooks list` to see them.
      - alert: WuKongIMInterceptorFailing
        expr: wukongim_interceptor_breaker_open == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets no responses from interceptor {{ $labels.receiver }}"
          description: Requests that this interceptor should check are rejected, or are accepted unchecked.
      - alert: WuKongIMJwksFailing
        expr: rate(wukongim_jwks_failures_total[3m]) > 0 or wukongim_jwks_keys == 0 and wukongim_jwks_requests_total > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets no keys from loginJwt.jwksUrl"
          description: Logins fail once the cached keys have expired. Check the node's log and the identity provider.
      - alert: WuKongIMFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) wukongim_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80% of its file descriptor limit"
          description: Raise LimitNOFILE in the systemd unit, and restart the node.
