# Input for `promtool test rules`: each alert must fire for the unhealthy node and must not fire for the healthy node.
rule_files: [../../../packaging/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{instance="healthy"}', values: 1x30}
      - {series: 'up{instance="unhealthy"}', values: 0x30}
      - {series: 'wukongim_build_info{instance="healthy"}', values: 1x30}
      - {series: 'wukongim_build_info{instance="unhealthy"}', values: 1 stale}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDown",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_storage_space_low{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_storage_space_low{instance="unhealthy"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDiskFull",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_impaired{instance="healthy",reason="writes_hung"}', values: 0x30}
      - {series: 'wukongim_impaired{instance="unhealthy",reason="writes_hung"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMImpaired",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_slots_under_replicated{instance="healthy",shard="0"}', values: 0x20 32x9}
      - {series: 'wukongim_slots_under_replicated{instance="unhealthy",shard="0"}', values: 16x30}
      - {series: 'wukongim_slots_under_replicated{instance="unhealthy",shard="1"}', values: 16x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMUnderReplicated",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_slot_moves_blocked{instance="healthy",shard="0"}', values: 0x22 1x7}
      - {series: 'wukongim_slot_moves_blocked{instance="unhealthy",shard="0"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMMoveBlocked",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_cluster_changes_pending{job="a",instance="healthy"}', values: 4x30}
      - {series: 'wukongim_cluster_topology_version{job="a",instance="healthy"}', values: 1+1x30}
      - {series: 'wukongim_cluster_changes_pending{job="b",instance="receiving"}', values: 4x30}
      - {series: 'wukongim_cluster_topology_version{job="b",instance="receiving"}', values: 7x30}
      - {series: 'wukongim_sync_bytes_copied_total{job="b",instance="sending"}', values: 0+1000x30}
      - {series: 'wukongim_cluster_changes_pending{job="c",instance="unhealthy"}', values: 4x30}
      - {series: 'wukongim_cluster_topology_version{job="c",instance="unhealthy"}', values: 7x30}
      - {series: 'wukongim_sync_bytes_copied_total{job="c",instance="unhealthy"}', values: 1000x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMChangeStalled",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_cluster_slots_leaderless{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_cluster_slots_leaderless{instance="unhealthy"}', values: 1x30}
      - {series: 'wukongim_withdrawn{instance="unhealthy"}', values: 0x30}
      - {series: 'wukongim_cluster_slots_leaderless{instance="rolled-back"}', values: 64x30}
      - {series: 'wukongim_withdrawn{instance="rolled-back"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMSlotsLeaderless",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_sends_refused_total{instance="healthy",reason="SystemError"}', values: 7x30}
      - {series: 'wukongim_sends_refused_total{instance="unhealthy",reason="SystemError"}', values: 0+5x30}
      - {series: 'wukongim_sends_refused_total{instance="healthy",reason="InBlacklist"}', values: 0+5x30}
      - {series: 'wukongim_sends_refused_total{instance="unhealthy",reason="InBlacklist"}', values: 0+5x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMSendsFailing",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_storage_free_bytes{instance="healthy"}', values: 9000-1x30}
      - {series: 'wukongim_storage_free_bytes{instance="unhealthy"}', values: 9000-10x30}
      - {series: 'wukongim_storage_reserve_bytes{instance="healthy"}', values: 500x30}
      - {series: 'wukongim_storage_reserve_bytes{instance="unhealthy"}', values: 500x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDiskLow",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_storage_corruption_errors_total{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_storage_corruption_errors_total{instance="unhealthy"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDataCorrupt",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_raft_alarms_total{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_raft_alarms_total{instance="unhealthy"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMRaftAlarm",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_cluster_nodes_unlinked{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_cluster_nodes_unlinked{instance="unhealthy"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMNodeUnlinked",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_sendack_seconds_bucket{instance="healthy",le="0.01"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="unhealthy",le="0.01"}', values: 0+10x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="healthy",le="2.5"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="unhealthy",le="2.5"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="healthy",le="+Inf"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="unhealthy",le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMSlow",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_feed_failing{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_feed_failing{instance="unhealthy"}', values: 1x30}
      - {series: 'wukongim_feed_waiting{instance="healthy"}', values: 3x30}
      - {series: 'wukongim_feed_waiting{instance="unhealthy"}', values: 3x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMHookFailing",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_feed_dead_lettered_total{instance="healthy"}', values: 2x30}
      - {series: 'wukongim_feed_dead_lettered_total{instance="unhealthy"}', values: 2x15 3x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDeadLetters",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_interceptor_breaker_open{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_interceptor_breaker_open{instance="unhealthy"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMInterceptorFailing",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'process_open_fds{instance="healthy"}', values: 10x30}
      - {series: 'process_open_fds{instance="unhealthy"}', values: 90x30}
      - {series: 'process_max_fds{instance="healthy"}', values: 100x30}
      - {series: 'process_max_fds{instance="unhealthy"}', values: 100x30}
      - {series: 'wukongim_build_info{instance="healthy"}', values: 1x30}
      - {series: 'wukongim_build_info{instance="unhealthy"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMFileDescriptorsLow",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_clock_offset_seconds{instance="healthy"}', values: 1.5x30}
      - {series: 'wukongim_clock_offset_seconds{instance="unhealthy"}', values: -3600x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMClockSkew",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_clock_jump_seconds{instance="healthy"}', values: 0x30}
      - {series: 'wukongim_clock_jump_seconds{instance="unhealthy"}', values: 86400x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMClockJumped",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_pool_queue_length{instance="healthy",shard="0",pool="channel",queue="sends"}', values: 799x30}
      - {series: 'wukongim_pool_queue_length{instance="unhealthy",shard="0",pool="channel",queue="sends"}', values: 800x30}
      - {series: 'wukongim_pool_queue_capacity{instance="healthy",shard="0",pool="channel",queue="sends"}', values: 1000x30}
      - {series: 'wukongim_pool_queue_capacity{instance="unhealthy",shard="0",pool="channel",queue="sends"}', values: 1000x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMQueueNearlyFull",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_activation_refusals_total{instance="healthy",shard="0"}', values: 7x30}
      - {series: 'wukongim_activation_refusals_total{instance="unhealthy",shard="0"}', values: 0+5x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMNewChannelsRejected",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_handler_duration_seconds_bucket{instance="healthy",handler="commit_wait",le="1"}', values: 0+100x30}
      - {series: 'wukongim_handler_duration_seconds_bucket{instance="healthy",handler="commit_wait",le="5"}', values: 0+100x30}
      - {series: 'wukongim_handler_duration_seconds_bucket{instance="healthy",handler="commit_wait",le="+Inf"}', values: 0+100x30}
      - {series: 'wukongim_handler_duration_seconds_bucket{instance="unhealthy",handler="commit_wait",le="1"}', values: 0+90x30}
      - {series: 'wukongim_handler_duration_seconds_bucket{instance="unhealthy",handler="commit_wait",le="5"}', values: 0+100x30}
      - {series: 'wukongim_handler_duration_seconds_bucket{instance="unhealthy",handler="commit_wait",le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMHandlerSlow",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_handler_errors_total{instance="healthy",handler="enqueue"}', values: 7x30}
      - {series: 'wukongim_handler_errors_total{instance="healthy",handler="sender"}', values: 0+5x30}
      - {series: 'wukongim_handler_errors_total{instance="unhealthy",handler="enqueue"}', values: 0+5x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMHandlerFailing",instance="unhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_jwks_failures_total{instance="healthy"}', values: 0x23 1x7}
      - {series: 'wukongim_jwks_failures_total{instance="unhealthy"}', values: 0+4x30}
      - {series: 'wukongim_jwks_keys{instance="disabled"}', values: 0x30}
      - {series: 'wukongim_jwks_requests_total{instance="disabled"}', values: 0x30}
      - {series: 'wukongim_jwks_keys{instance="empty"}', values: 0x30}
      - {series: 'wukongim_jwks_requests_total{instance="empty"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="WuKongIMJwksFailing",instance="unhealthy"}', value: 1}
          - {labels: '{alertname="WuKongIMJwksFailing",instance="empty"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'wukongim_sends_routed_total{job="failover",instance="healthy"}', values: 0+600x60 37200+1200x20}
      - {series: 'wukongim_sends_routed_total{job="failover",instance="drained"}', values: 0+600x60 36000x20}
      - {series: 'wukongim_sends_routed_total{job="restart",instance="healthy"}', values: 0+600x66 600+600x14}
      - {series: 'wukongim_sends_routed_total{job="quiet",instance="healthy"}', values: 0+60x60 3600x20}
      - {series: 'wukongim_sends_routed_total{job="evening",instance="healthy"}', values: 0+600x60 36420+420x20}
      - {series: 'wukongim_sends_routed_total{job="halved",instance="unhealthy"}', values: 0+600x60 36300+300x20}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 71m
        exp_samples: [{labels: '{alertname="WuKongIMMessageRateHalved",job="halved"}', value: 1}]
