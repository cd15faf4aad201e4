# For `promtool test rules`: alerts that take days, evaluated hourly to keep the test short.
rule_files: [../../deploy/prometheus/etcfs.rules.yml]
evaluation_interval: 1h
tests:
  - interval: 1h
    input_series:
      - {series: 'etcfs_scrub_last_completed_timestamp_seconds{fs="f",node="a"}', values: 60x171}
      - {series: 'etcfs_scrub_last_completed_timestamp_seconds{fs="new",node="a"}', values: 0x171}
    alert_rule_test:
      - {alertname: EtcfsScrubOverdue, eval_time: 7d, exp_alerts: []}
      - alertname: EtcfsScrubOverdue
        eval_time: 7d2h
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "No scrub of f has completed for a week"}
