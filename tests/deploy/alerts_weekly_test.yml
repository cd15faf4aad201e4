# For `promtool test rules`: alerts that take days, evaluated hourly to keep the test short.
rule_files: [../../deploy/prometheus/etcfs.rules.yml]
evaluation_interval: 1h
tests:
  - interval: 1h
    input_series:
      - {series: 'etcfs_scrub_last_completed_timestamp_seconds{fs="f",node="a"}', values: 60x171}
      - {series: 'etcfs_scrub_last_completed_timestamp_seconds{fs="new",node="a"}', values: 0x171}
      - {series: 'etcfs_scrub_last_completed_timestamp_seconds{fs="reading",node="a"}', values: 60x171}
      - {series: 'etcfs_scrub_read_bytes_total{fs="reading",node="a"}', values: 0+100x171}
    alert_rule_test:
      - {alertname: EtcfsScrubOverdue, eval_time: 7d, exp_alerts: []}
      - alertname: EtcfsScrubOverdue
        eval_time: 7d2h
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "No scrub of f has completed for a week"}
  - interval: 1h
    input_series:
      - {series: 'etcfs_backup_last_completed_timestamp_seconds{fs="f",node="a"}', values: 60x29 108000x10}
      - {series: 'etcfs_backup_last_completed_timestamp_seconds{fs="f",node="starting"}', values: 0x40}
      - {series: 'etcfs_backup_last_completed_timestamp_seconds{fs="never",node="a"}', values: 0x40}
      - {series: 'etcfs_backup_last_completed_timestamp_seconds{fs="removed",node="a"}', values: 60x19 72000x12 0x8}
    alert_rule_test:
      - {alertname: EtcfsBackupOverdue, eval_time: 26h, exp_alerts: []}
      - alertname: EtcfsBackupOverdue
        eval_time: 29h
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "f has no metadata backup from the last 26 hours"}
      - {alertname: EtcfsBackupOverdue, eval_time: 31h, exp_alerts: []}
      - alertname: EtcfsBackupOverdue
        eval_time: 35h
        exp_alerts:
          - exp_labels: {fs: removed}
            exp_annotations: {summary: "removed has no metadata backup from the last 26 hours"}
