# The alerts on volumes, snapshots and replicas. The filesystem g exports no series of single volumes.
rule_files: [../../deploy/prometheus/etcfs.rules.yml]
evaluation_interval: 1m
tests:
  # Only the quota refuses anything.
  - interval: 1m
    input_series:
      - {series: 'etcfs_refused_writes_total{fs="f",node="a",cause="quota"}', values: 0 0 3x20}
      - {series: 'etcfs_refused_writes_total{fs="f",node="a",cause="space"}', values: 5x22}
    alert_rule_test:
      - {alertname: EtcfsWritesRefused, eval_time: 1m, exp_alerts: []}
      - {alertname: EtcfsWritesRefused, eval_time: 13m, exp_alerts: []}
      - alertname: EtcfsWritesRefused
        eval_time: 3m
        exp_alerts:
          - exp_labels: {fs: f, node: a, cause: quota}
            exp_annotations: {summary: "a has refused writes to f for lack of quota"}
  # In g, snapshots keep less than is free. In h, they are not what fills the device.
  - interval: 1m
    input_series:
      - {series: 'etcfs_retained_bytes{fs="f",node="a"}', values: 2048x20 0x5}
      - {series: 'etcfs_free_bytes{fs="f",node="a"}', values: 1024x25}
      - {series: 'etcfs_size_bytes{fs="f",node="a"}', values: 4096x25}
      - {series: 'etcfs_retained_bytes{fs="g",node="a"}', values: 1100x25}
      - {series: 'etcfs_free_bytes{fs="g",node="a"}', values: 2000x25}
      - {series: 'etcfs_size_bytes{fs="g",node="a"}', values: 4096x25}
      - {series: 'etcfs_retained_bytes{fs="h",node="a"}', values: 100x25}
      - {series: 'etcfs_free_bytes{fs="h",node="a"}', values: 10x25}
      - {series: 'etcfs_size_bytes{fs="h",node="a"}', values: 4096x25}
    alert_rule_test:
      - {alertname: EtcfsSnapshotsRetainSpace, eval_time: 14m, exp_alerts: []}
      - {alertname: EtcfsSnapshotsRetainSpace, eval_time: 22m, exp_alerts: []}
      - alertname: EtcfsSnapshotsRetainSpace
        eval_time: 16m
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "Snapshots and backups keep 2kiB of f, more than is free"}
  # Each of the three limits counts, and two nodes give one alert.
  - interval: 1m
    input_series:
      - {series: 'etcfs_volume_used_bytes{fs="f",node="a",volume="home",volume_id="1"}', values: 95x9 50x5}
      - {series: 'etcfs_volume_limit_bytes{fs="f",node="a",volume="home",volume_id="1"}', values: 100x15}
      - {series: 'etcfs_volume_used_bytes{fs="f",node="b",volume="home",volume_id="1"}', values: 95x9 50x5}
      - {series: 'etcfs_volume_limit_bytes{fs="f",node="b",volume="home",volume_id="1"}', values: 100x15}
      - {series: 'etcfs_volume_used_bytes{fs="f",node="a",volume="mail",volume_id="2"}', values: 1x15}
      - {series: 'etcfs_volume_limit_bytes{fs="f",node="a",volume="mail",volume_id="2"}', values: 100x15}
      - {series: 'etcfs_volume_used_inodes{fs="f",node="a",volume="mail",volume_id="2"}', values: 10x9 1x5}
      - {series: 'etcfs_volume_limit_inodes{fs="f",node="a",volume="mail",volume_id="2"}', values: 10x15}
      - {series: 'etcfs_volume_used_metadata_bytes{fs="f",node="a",volume="attrs",volume_id="3"}', values: 92x9 1x5}
      - {series: 'etcfs_volume_limit_metadata_bytes{fs="f",node="a",volume="attrs",volume_id="3"}', values: 100x15}
      - {series: 'etcfs_volume_used_bytes{fs="f",node="a",volume="roomy",volume_id="4"}', values: 1000x15}
      - {series: 'etcfs_fullest_volume_ratio{fs="f",node="a"}', values: 1x9 0.5x5}
      - {series: 'etcfs_fullest_volume_ratio{fs="g",node="a"}', values: 0.99x9 0.9x5}
    alert_rule_test:
      - {alertname: EtcfsVolumeNearlyFull, eval_time: 4m, exp_alerts: []}
      - {alertname: EtcfsVolumeNearlyFull, eval_time: 11m, exp_alerts: []}
      - alertname: EtcfsVolumeNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {fs: f, volume: home, volume_id: 1}
            exp_annotations: {summary: "home on f has reached 95% of a limit"}
          - exp_labels: {fs: f, volume: mail, volume_id: 2}
            exp_annotations: {summary: "mail on f has reached 100% of a limit"}
          - exp_labels: {fs: f, volume: attrs, volume_id: 3}
            exp_annotations: {summary: "attrs on f has reached 92% of a limit"}
          - exp_labels: {fs: g}
            exp_annotations: {summary: "A volume on g has reached 99% of a limit"}
  # The snapshot of home comes 50 minutes late. Node b reads that of mail later than node a.
  - interval: 1m
    input_series:
      - {series: 'etcfs_volume_snapshot_due_timestamp_seconds{fs="f",node="a",volume="home",volume_id="1"}', values: 0x49 3600x10}
      - {series: 'etcfs_volume_snapshot_due_timestamp_seconds{fs="f",node="a",volume="mail",volume_id="2"}', values: 0x4 3600x55}
      - {series: 'etcfs_volume_snapshot_due_timestamp_seconds{fs="f",node="b",volume="mail",volume_id="2"}', values: 0x60}
      - {series: 'etcfs_earliest_snapshot_due_timestamp_seconds{fs="f",node="a"}', values: 0x49 3600x10}
      - {series: 'etcfs_earliest_snapshot_due_timestamp_seconds{fs="g",node="a"}', values: 0x49 3600x10}
    alert_rule_test:
      - {alertname: EtcfsSnapshotOverdue, eval_time: 45m, exp_alerts: []}
      - {alertname: EtcfsSnapshotOverdue, eval_time: 51m, exp_alerts: []}
      - alertname: EtcfsSnapshotOverdue
        eval_time: 47m
        exp_alerts:
          - exp_labels: {fs: f, volume: home, volume_id: 1}
            exp_annotations: {summary: "home on f has missed a scheduled snapshot"}
          - exp_labels: {fs: g}
            exp_annotations: {summary: "A volume on g has missed a scheduled snapshot"}
  # The replica of mail stays current.
  - interval: 1m
    input_series:
      - {series: 'etcfs_volume_replica_timestamp_seconds{fs="f",node="a",volume="home",volume_id="1"}', values: 0x149 9000x10}
      - {series: 'etcfs_volume_replica_timestamp_seconds{fs="f",node="a",volume="mail",volume_id="2"}', values: 0+60x160}
      - {series: 'etcfs_stalest_replica_timestamp_seconds{fs="f",node="a"}', values: 0x149 9000x10}
      - {series: 'etcfs_stalest_replica_timestamp_seconds{fs="g",node="a"}', values: 0x149 9000x10}
    alert_rule_test:
      - {alertname: EtcfsReplicaStale, eval_time: 135m, exp_alerts: []}
      - {alertname: EtcfsReplicaStale, eval_time: 151m, exp_alerts: []}
      - alertname: EtcfsReplicaStale
        eval_time: 140m
        exp_alerts:
          - exp_labels: {fs: f, volume: home, volume_id: 1}
            exp_annotations: {summary: "home on f has not been replicated for 2h 20m 0s"}
          - exp_labels: {fs: g}
            exp_annotations: {summary: "A volume on g has not been replicated for 2h 20m 0s"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_promotion_etcd_bytes{fs="f",node="a"}', values: 50x9 70x40}
      - {series: 'etcfs_etcd_used_bytes{fs="f",node="a"}', values: 20x50}
      - {series: 'etcfs_etcd_quota_bytes{fs="f",node="a"}', values: 100x50}
    alert_rule_test:
      - {alertname: EtcfsPromotionWouldFail, eval_time: 35m, exp_alerts: []}
      - alertname: EtcfsPromotionWouldFail
        eval_time: 45m
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "The etcd of f has no room to promote all copies"}
