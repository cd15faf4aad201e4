# For `promtool test rules`: each alert fires when it should, and is silent before or after.
rule_files: [../../deploy/prometheus/etcfs.rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="j",instance="h"}', values: 1x5 0x5 1x5}
      - {series: 'up{job="j",instance="other"}', values: 0x20}
      - {series: 'etcfs_suspended{job="j",instance="h"}', values: 0x5 stale}
    alert_rule_test:
      - {alertname: EtcfsDown, eval_time: 6m, exp_alerts: []}
      - {alertname: EtcfsDown, eval_time: 13m, exp_alerts: []}
      - alertname: EtcfsDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: j, instance: h}
            exp_annotations: {summary: "The EtcFS node at h does not answer scrapes"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_restarts_total{fs="f",node="a"}', values: 0x5 1x70}
    alert_rule_test:
      - {alertname: EtcfsRestarted, eval_time: 5m, exp_alerts: []}
      - {alertname: EtcfsRestarted, eval_time: 70m, exp_alerts: []}
      - alertname: EtcfsRestarted
        eval_time: 7m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "The serving process of a on f crashed or was killed"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_restarts_total{fs="f",node="a"}', values: 0x20 1 2 3x30}
      - {series: 'etcfs_restarts_total{fs="f",node="b"}', values: 0x20 1x30}
    alert_rule_test:
      - {alertname: EtcfsRestartLoop, eval_time: 22m, exp_alerts: []}
      - {alertname: EtcfsRestartLoop, eval_time: 45m, exp_alerts: []}
      - alertname: EtcfsRestartLoop
        eval_time: 23m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "The serving process of a on f keeps restarting"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_suspended{fs="f",node="a"}', values: 0 1 1 0}
    alert_rule_test:
      - {alertname: EtcfsSuspended, eval_time: 1m, exp_alerts: []}
      - {alertname: EtcfsSuspended, eval_time: 3m, exp_alerts: []}
      - alertname: EtcfsSuspended
        eval_time: 2m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a cannot reach etcd: programs on f wait"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_fenced_total{fs="f",node="a"}', values: 0x5 1x70}
    alert_rule_test:
      - {alertname: EtcfsFenced, eval_time: 5m, exp_alerts: []}
      - {alertname: EtcfsFenced, eval_time: 70m, exp_alerts: []}
      - alertname: EtcfsFenced
        eval_time: 7m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a was taken for dead by the other nodes of f, and has joined again"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_lost_files_total{fs="f",node="a"}', values: 0x5 2x70}
    alert_rule_test:
      - {alertname: EtcfsDataLost, eval_time: 5m, exp_alerts: []}
      - {alertname: EtcfsDataLost, eval_time: 70m, exp_alerts: []}
      - alertname: EtcfsDataLost
        eval_time: 7m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a lost unsynced changes to 2 files: see its log"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_lost_locks_total{fs="f",node="a"}', values: 0x5 1x70}
    alert_rule_test:
      - {alertname: EtcfsLocksLost, eval_time: 5m, exp_alerts: []}
      - alertname: EtcfsLocksLost
        eval_time: 7m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a lost advisory locks in a fence: its log names the stopped programs"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_device_errors_total{fs="f",node="a"}', values: 0x5 1x10}
      - {series: 'etcfs_unhealthy{fs="f",node="a",cause="device-failing"}', values: 0x5 1x10}
    alert_rule_test:
      - {alertname: EtcfsUnhealthy, eval_time: 5m, exp_alerts: []}
      - alertname: EtcfsUnhealthy
        eval_time: 8m
        exp_alerts:
          - exp_labels: {fs: f, node: a, cause: device-failing}
            exp_annotations: {summary: "a of f is unhealthy: device-failing"}
      - {alertname: EtcfsDeviceFails, eval_time: 5m, exp_alerts: []}
      - {alertname: EtcfsDeviceFails, eval_time: 15m, exp_alerts: []}
      - alertname: EtcfsDeviceFails
        eval_time: 7m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "The device of f fails requests of a"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_free_bytes{fs="f",node="a"}', values: 11x9 9x9}
      - {series: 'etcfs_free_bytes{fs="f",node="b"}', values: 50x20}
      - {series: 'etcfs_dead_node_bytes{fs="f",node="b"}', values: 0x9 45x9}
      - {series: 'etcfs_size_bytes{fs="f",node="b"}', values: 100x20}
      - {series: 'etcfs_size_bytes{fs="f",node="a"}', values: 100x20}
    alert_rule_test:
      - {alertname: EtcfsNearlyFull, eval_time: 14m, exp_alerts: []}
      - alertname: EtcfsNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "f has less than a tenth of its space left"}
          - exp_labels: {fs: f, node: b}
            exp_annotations: {summary: "f has less than a tenth of its space left"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_etcd_used_bytes{fs="f",node="a"}', values: 69x9 71x9}
      - {series: 'etcfs_etcd_quota_bytes{fs="f",node="a"}', values: 100x20}
    alert_rule_test:
      - {alertname: EtcfsEtcdNearlyFull, eval_time: 14m, exp_alerts: []}
      - alertname: EtcfsEtcdNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "etcd's database is nearly full: from 80 % on nothing new can be created on f"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_certificate_expiry_timestamp_seconds{fs="f",node="a"}', values: 2678970x30}
    alert_rule_test:
      - {alertname: EtcfsCertificateExpires, eval_time: 24m, exp_alerts: []}
      - alertname: EtcfsCertificateExpires
        eval_time: 25m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "A certificate between a and the etcd of f expires within a month"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_etcd_used_bytes{fs="f",node="a"}', values: 3900x9 4100x20}
      - {series: 'etcfs_etcd_quota_bytes{fs="f",node="a"}', values: 10000x30}
      - {series: 'etcfs_file_metadata_bytes{fs="f",node="a",inode="7",path="/vm"}', values: 11x30}
      - {series: 'etcfs_file_metadata_bytes{fs="f",node="b",inode="7",path="/vm"}', values: 12x30}
      - {series: 'etcfs_file_metadata_bytes{fs="f",node="a",inode="8",path="/small"}', values: 9x30}
    alert_rule_test:
      - {alertname: EtcfsCostlyFile, eval_time: 24m, exp_alerts: []}
      - alertname: EtcfsCostlyFile
        eval_time: 25m
        exp_alerts:
          - exp_labels: {fs: f, inode: "7", path: /vm}
            exp_annotations: {summary: "/vm (inode 7) on f is among the files that fill etcd"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_etcd_transaction_seconds_bucket{fs="f",node="a",le="0.065536"}', values: 0+60x9 540x20}
      - {series: 'etcfs_etcd_transaction_seconds_bucket{fs="f",node="a",le="1.048576"}', values: 0+60x30}
      - {series: 'etcfs_etcd_transaction_seconds_bucket{fs="f",node="a",le="+Inf"}', values: 0+60x30}
    alert_rule_test:
      - {alertname: EtcfsSlowCommits, eval_time: 9m, exp_alerts: []}
      - alertname: EtcfsSlowCommits
        eval_time: 20m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "etcd takes long for the commits of a, and fsync at least as long"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_dead_nodes{fs="f",node="a"}', values: 0 2x5 0}
      - {series: 'etcfs_dead_nodes{fs="f",node="b"}', values: 0 2x5 0}
    alert_rule_test:
      - {alertname: EtcfsNodeDead, eval_time: 2m, exp_alerts: []}
      - {alertname: EtcfsNodeDead, eval_time: 7m, exp_alerts: []}
      - alertname: EtcfsNodeDead
        eval_time: 3m
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "f has 2 dead nodes"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_dead_node_bytes{fs="f",node="a"}', values: 0 67108864x20 0}
      - {series: 'etcfs_dead_node_bytes{fs="f",node="b"}', values: 0 67108864x20 0}
    alert_rule_test:
      - {alertname: EtcfsDeadNodesHoldSpace, eval_time: 15m, exp_alerts: []}
      - {alertname: EtcfsDeadNodesHoldSpace, eval_time: 22m, exp_alerts: []}
      - alertname: EtcfsDeadNodesHoldSpace
        eval_time: 16m
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "Dead nodes hold 64MiB of f: see etcfsctl nodes"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_scrub_findings{fs="f",node="a"}', values: 0 3 0}
      - {series: 'etcfs_scrub_findings{fs="f",node="b"}', values: 0 3 0}
    alert_rule_test:
      - {alertname: EtcfsScrubFindings, eval_time: 0m, exp_alerts: []}
      - {alertname: EtcfsScrubFindings, eval_time: 2m, exp_alerts: []}
      - alertname: EtcfsScrubFindings
        eval_time: 1m
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "The scrubber has 3 findings on f: see etcfsctl scrub status"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_scrub_damaged_files{fs="f",node="a"}', values: 0 3 0}
      - {series: 'etcfs_checksum_errors_total{fs="f",node="a"}', values: 2x80}
      - {series: 'etcfs_checksum_errors_total{fs="f",node="b"}', values: 0x70 1x10}
    alert_rule_test:
      - {alertname: EtcfsDamagedFiles, eval_time: 2m, exp_alerts: []}
      - alertname: EtcfsDamagedFiles
        eval_time: 1m
        exp_alerts:
          - exp_labels: {fs: f}
            exp_annotations: {summary: "3 files of f have damaged data: see etcfsctl scrub status"}
      - {alertname: EtcfsChecksumErrors, eval_time: 65m, exp_alerts: []}
      - alertname: EtcfsChecksumErrors
        eval_time: 1m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a has read damaged data in f: its log names the files"}
      - alertname: EtcfsChecksumErrors
        eval_time: 75m
        exp_alerts:
          - exp_labels: {fs: f, node: b}
            exp_annotations: {summary: "b has read damaged data in f: its log names the files"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_damaged_records_total{fs="f",node="a"}', values: 1x90 0}
      - {series: 'etcfs_damaged_records_total{fs="f",node="b"}', values: 0x90}
    alert_rule_test:
      - {alertname: EtcfsDamagedRecords, eval_time: 91m, exp_alerts: []}
      - alertname: EtcfsDamagedRecords
        eval_time: 90m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a found damaged records in f: its log names them"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_quarantined_arenas{fs="f",node="a"}', values: 0 2 0}
    alert_rule_test:
      - {alertname: EtcfsArenasQuarantined, eval_time: 0m, exp_alerts: []}
      - {alertname: EtcfsArenasQuarantined, eval_time: 2m, exp_alerts: []}
      - alertname: EtcfsArenasQuarantined
        eval_time: 1m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a avoids 2 arenas of f whose records disagree"}
  - interval: 1m
    input_series:
      - {series: 'etcfs_oldest_request_seconds{fs="f",node="a"}', values: 0+60x4 0}
      - {series: 'etcfs_oldest_request_seconds{fs="f",node="b"}', values: 0+60x4 0}
      - {series: 'etcfs_suspended{fs="f",node="a"}', values: 0x5}
      - {series: 'etcfs_suspended{fs="f",node="b"}', values: 1x5}
    alert_rule_test:
      - {alertname: EtcfsRequestStuck, eval_time: 2m, exp_alerts: []}
      - {alertname: EtcfsRequestStuck, eval_time: 5m, exp_alerts: []}
      - alertname: EtcfsRequestStuck
        eval_time: 3m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "A request on a of f is stuck: see etcfsctl top"}
  # Node a fails with pauses, b only once, and c never.
  - interval: 1m
    input_series:
      - {series: 'etcfs_peers_unreachable{fs="f",node="a"}', values: 0 2 0 0 2 0 0 2 0 0 2 2 0x10}
      - {series: 'etcfs_peers_unreachable{fs="f",node="b"}', values: 0 1 1 0x20}
      - {series: 'etcfs_peers_unreachable{fs="f",node="c"}', values: 0x22}
    alert_rule_test:
      - {alertname: EtcfsPeersUnreachable, eval_time: 10m, exp_alerts: []}
      - {alertname: EtcfsPeersUnreachable, eval_time: 18m, exp_alerts: []}
      - alertname: EtcfsPeersUnreachable
        eval_time: 12m
        exp_alerts:
          - exp_labels: {fs: f, node: a}
            exp_annotations: {summary: "a cannot connect to 2 nodes of f, so shared work is slow: see etcfsctl doctor"}
