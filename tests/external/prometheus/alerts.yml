# For `promtool test rules`: each alert fires for the node that is ill, and none for the one that is well.
rule_files: [../../../packaging/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{instance="well"}', values: 1x30}
      - {series: 'up{instance="ill"}', values: 0x30}
      - {series: 'wukongim_build_info{instance="well"}', values: 1x30}
      - {series: 'wukongim_build_info{instance="ill"}', values: 1 stale}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDown",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_storage_space_low{instance="well"}', values: 0x30}
      - {series: 'wukongim_storage_space_low{instance="ill"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDiskFull",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_cluster_slots_leaderless{instance="well"}', values: 0x30}
      - {series: 'wukongim_cluster_slots_leaderless{instance="ill"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMSlotsLeaderless",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_sends_refused_total{instance="well",reason="SystemError"}', values: 7x30}
      - {series: 'wukongim_sends_refused_total{instance="ill",reason="SystemError"}', values: 0+5x30}
      - {series: 'wukongim_sends_refused_total{instance="well",reason="InBlacklist"}', values: 0+5x30}
      - {series: 'wukongim_sends_refused_total{instance="ill",reason="InBlacklist"}', values: 0+5x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMSendsFailing",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_storage_free_bytes{instance="well"}', values: 9000-1x30}
      - {series: 'wukongim_storage_free_bytes{instance="ill"}', values: 9000-10x30}
      - {series: 'wukongim_storage_reserve_bytes{instance="well"}', values: 500x30}
      - {series: 'wukongim_storage_reserve_bytes{instance="ill"}', values: 500x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDiskLow",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_storage_damage_met_total{instance="well"}', values: 0x30}
      - {series: 'wukongim_storage_damage_met_total{instance="ill"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDataDamaged",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_cluster_nodes_unlinked{instance="well"}', values: 0x30}
      - {series: 'wukongim_cluster_nodes_unlinked{instance="ill"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMNodeUnlinked",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_sendack_seconds_bucket{instance="well",le="0.01"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="ill",le="0.01"}', values: 0+10x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="well",le="2.5"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="ill",le="2.5"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="well",le="+Inf"}', values: 0+100x30}
      - {series: 'wukongim_sendack_seconds_bucket{instance="ill",le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMSlow",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_feed_failing{instance="well"}', values: 0x30}
      - {series: 'wukongim_feed_failing{instance="ill"}', values: 1x30}
      - {series: 'wukongim_feed_waiting{instance="well"}', values: 3x30}
      - {series: 'wukongim_feed_waiting{instance="ill"}', values: 3x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMHookFailing",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_feed_dead_total{instance="well"}', values: 2x30}
      - {series: 'wukongim_feed_dead_total{instance="ill"}', values: 2x15 3x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMDeadLetters",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'wukongim_checker_breaker_open{instance="well"}', values: 0x30}
      - {series: 'wukongim_checker_breaker_open{instance="ill"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMCheckerFailing",instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'process_open_fds{instance="well"}', values: 10x30}
      - {series: 'process_open_fds{instance="ill"}', values: 90x30}
      - {series: 'process_max_fds{instance="well"}', values: 100x30}
      - {series: 'process_max_fds{instance="ill"}', values: 100x30}
      - {series: 'wukongim_build_info{instance="well"}', values: 1x30}
      - {series: 'wukongim_build_info{instance="ill"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="WuKongIMFilesShort",instance="ill"}', value: 1}]
