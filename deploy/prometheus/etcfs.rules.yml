# Alerts for Prometheus (rule_files), over what `etcfs --metrics` serves. Check changes with `promtool check rules`.
groups:
  - name: etcfs
    rules:
      # Any target that has served EtcFS metrics within a day, and every target of a job named etcfs.
      - alert: EtcfsDown
        expr: up{job="etcfs"} == 0 or (up == 0 and on (job, instance) max_over_time(etcfs_suspended[1d]))
        for: 1m
        annotations:
          summary: "The EtcFS node at {{ $labels.instance }} does not answer scrapes"
      - alert: EtcfsRestarted
        expr: increase(etcfs_restarts_total[1h]) > 0
        annotations:
          summary: "The serving process of {{ $labels.node }} on {{ $labels.fs }} crashed or was killed"
      - alert: EtcfsSuspended
        expr: etcfs_suspended == 1
        for: 15s
        annotations:
          summary: "{{ $labels.node }} cannot reach etcd: programs on {{ $labels.fs }} wait"
      - alert: EtcfsFenced
        expr: increase(etcfs_fenced_total[1h]) > 0
        annotations:
          summary: "{{ $labels.node }} was taken for dead by the other nodes of {{ $labels.fs }}, and has joined again"
      - alert: EtcfsDataLost
        expr: increase(etcfs_lost_files_total[1h]) > 0
        annotations:
          summary: "{{ $labels.node }} lost unsynced changes to {{ $value }} files: see its log"
      - alert: EtcfsDeviceFails
        expr: increase(etcfs_device_errors_total[5m]) > 0
        annotations:
          summary: "The device of {{ $labels.fs }} fails requests of {{ $labels.node }}"
      - alert: EtcfsNearlyFull
        expr: etcfs_free_bytes / etcfs_size_bytes < 0.1
        for: 5m
        annotations:
          summary: "{{ $labels.fs }} has less than a tenth of its space left"
      - alert: EtcfsEtcdNearlyFull
        expr: etcfs_etcd_used_bytes / etcfs_etcd_quota_bytes > 0.7
        for: 5m
        annotations:
          summary: "etcd's database is nearly full: from 80 % on nothing new can be created on {{ $labels.fs }}"
      - alert: EtcfsSlowCommits
        expr: histogram_quantile(0.99, sum by (fs, node, le) (rate(etcfs_etcd_transaction_seconds_bucket[5m]))) > 0.25
        for: 5m
        annotations:
          summary: "etcd takes long for the commits of {{ $labels.node }}, and fsync at least as long"
