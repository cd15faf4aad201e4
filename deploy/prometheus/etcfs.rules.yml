# Alerts for Prometheus (rule_files), over what `etcfs --metrics` serves. docs/monitoring.md says what to do about each.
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
      - alert: EtcfsLocksLost
        expr: increase(etcfs_lost_locks_total[1h]) > 0
        annotations:
          summary: "{{ $labels.node }} lost advisory locks in a fence: its log names the stopped programs"
      - alert: EtcfsUnhealthy
        expr: etcfs_unhealthy == 1
        for: 15s
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.fs }} is unhealthy: {{ $labels.cause }}"
      - alert: EtcfsDeviceFails
        expr: increase(etcfs_device_errors_total[5m]) > 0
        annotations:
          summary: "The device of {{ $labels.fs }} fails requests of {{ $labels.node }}"
      - alert: EtcfsNearlyFull
        expr: (etcfs_free_bytes - etcfs_dead_node_bytes or etcfs_free_bytes) / etcfs_size_bytes < 0.1
        for: 5m
        annotations:
          summary: "{{ $labels.fs }} has less than a tenth of its space left"
      - alert: EtcfsEtcdNearlyFull
        expr: etcfs_etcd_used_bytes / etcfs_etcd_quota_bytes > 0.7
        for: 5m
        annotations:
          summary: "etcd's database is nearly full: from 80 % on nothing new can be created on {{ $labels.fs }}"
      - alert: EtcfsCertificateExpires
        expr: etcfs_certificate_expiry_timestamp_seconds - time() < 31 * 86400
        for: 15m
        annotations:
          summary: "A certificate between {{ $labels.node }} and the etcd of {{ $labels.fs }} expires within a month"
      - alert: EtcfsCostlyFile
        expr: >
          max by (fs, inode, path) (etcfs_file_metadata_bytes) > on (fs) group_left max by (fs) (etcfs_etcd_quota_bytes) / 1000
          and on (fs) etcfs_etcd_used_bytes / etcfs_etcd_quota_bytes > 0.4
        for: 15m
        annotations:
          summary: "{{ $labels.path }} (inode {{ $labels.inode }}) on {{ $labels.fs }} is among the files that fill etcd"
      - alert: EtcfsSlowCommits
        expr: histogram_quantile(0.99, sum by (fs, node, le) (rate(etcfs_etcd_transaction_seconds_bucket[5m]))) > 0.25
        for: 5m
        annotations:
          summary: "etcd takes long for the commits of {{ $labels.node }}, and fsync at least as long"
      - alert: EtcfsRestartLoop
        expr: increase(etcfs_restarts_total[15m]) >= 3
        annotations:
          summary: "The serving process of {{ $labels.node }} on {{ $labels.fs }} keeps restarting"
      # Every node exports the values of the whole cluster: max gives one alert per filesystem.
      - alert: EtcfsNodeDead
        expr: max by (fs) (etcfs_dead_nodes) > 0
        for: 2m
        annotations:
          summary: "{{ $labels.fs }} has {{ $value }} dead nodes"
      - alert: EtcfsDeadNodesHoldSpace
        expr: max by (fs) (etcfs_dead_node_bytes) > 0
        for: 15m
        annotations:
          summary: "Dead nodes hold {{ $value | humanize1024 }}B of {{ $labels.fs }}: see etcfsctl nodes"
      - alert: EtcfsScrubFindings
        expr: max by (fs) (etcfs_scrub_findings) > 0
        annotations:
          summary: "The scrubber has {{ $value }} findings on {{ $labels.fs }}: see etcfsctl scrub status"
      - alert: EtcfsDamagedFiles
        expr: max by (fs) (etcfs_scrub_damaged_files) > 0
        annotations:
          summary: "{{ $value }} files of {{ $labels.fs }} have damaged data: see etcfsctl scrub status"
      # The second part covers errors before the first scrape.
      - alert: EtcfsChecksumErrors
        expr: >
          increase(etcfs_checksum_errors_total[1h]) > 0
          or (etcfs_checksum_errors_total > 0 unless etcfs_checksum_errors_total offset 1h)
        annotations:
          summary: "{{ $labels.node }} has read damaged data in {{ $labels.fs }}: its log names the files"
      # A pass that reads the data of a large filesystem can take longer.
      - alert: EtcfsScrubOverdue
        expr: >
          time() - (max by (fs) (etcfs_scrub_last_completed_timestamp_seconds) > 0) > 7 * 86400
          unless sum by (fs) (increase(etcfs_scrub_read_bytes_total[3h])) > 0
        for: 1h
        annotations:
          summary: "No scrub of {{ $labels.fs }} has completed for a week"
      # The gauge falls to 0 when the last backup is removed. A filesystem that never had one is silent.
      - alert: EtcfsBackupOverdue
        expr: >
          time() - max by (fs) (etcfs_backup_last_completed_timestamp_seconds) > 26 * 3600
          and max by (fs) (max_over_time(etcfs_backup_last_completed_timestamp_seconds[7d])) > 0
        for: 1h
        annotations:
          summary: "{{ $labels.fs }} has no metadata backup from the last 26 hours"
      # Not increase(): damage lasts until it is repaired, and may be found before the first scrape.
      - alert: EtcfsDamagedRecords
        expr: etcfs_damaged_records_total > 0
        annotations:
          summary: "{{ $labels.node }} found damaged records in {{ $labels.fs }}: its log names them"
      - alert: EtcfsArenasQuarantined
        expr: etcfs_quarantined_arenas > 0
        annotations:
          summary: "{{ $labels.node }} avoids {{ $value }} arenas of {{ $labels.fs }} whose records disagree"
      - alert: EtcfsRequestStuck
        expr: etcfs_oldest_request_seconds > 60 unless etcfs_suspended == 1
        for: 1m
        annotations:
          summary: "A request on {{ $labels.node }} of {{ $labels.fs }} is stuck: see etcfsctl top"
      # Nodes connect on demand, so the gauge falls to 0 between bursts of shared work.
      - alert: EtcfsPeersUnreachable
        expr: max_over_time(etcfs_peers_unreachable[5m]) > 0
        for: 10m
        annotations:
          summary: "{{ $labels.node }} cannot connect to {{ $value }} nodes of {{ $labels.fs }}, so shared work is slow: see etcfsctl doctor"
      - alert: EtcfsWritesRefused
        expr: increase(etcfs_refused_writes_total[10m]) > 0
        annotations:
          summary: "{{ $labels.node }} has refused writes to {{ $labels.fs }} for lack of {{ $labels.cause }}"
      - alert: EtcfsSnapshotsRetainSpace
        expr: max by (fs) (etcfs_retained_bytes > etcfs_free_bytes and etcfs_retained_bytes > etcfs_size_bytes / 4)
        for: 15m
        annotations:
          summary: "Snapshots and backups keep {{ $value | humanize1024 }}B of {{ $labels.fs }}, more than is free"
      # In the next three rules, the part after `or on (fs)` covers the volumes that have no series.
      - alert: EtcfsVolumeNearlyFull
        expr: >
          max by (fs, volume, volume_id) (
            etcfs_volume_used_bytes / etcfs_volume_limit_bytes > 0.9
            or etcfs_volume_used_inodes / etcfs_volume_limit_inodes > 0.9
            or etcfs_volume_used_metadata_bytes / etcfs_volume_limit_metadata_bytes > 0.9)
          or on (fs) max by (fs) (etcfs_fullest_volume_ratio) > 0.9
        for: 5m
        annotations:
          summary: '{{ or $labels.volume "A volume" }} on {{ $labels.fs }} has reached {{ $value | humanizePercentage }} of a limit'
      - alert: EtcfsSnapshotOverdue
        expr: >
          time() - max by (fs, volume, volume_id) (etcfs_volume_snapshot_due_timestamp_seconds) > 1800
          or on (fs) time() - max by (fs) (etcfs_earliest_snapshot_due_timestamp_seconds) > 1800
        for: 15m
        annotations:
          summary: '{{ or $labels.volume "A volume" }} on {{ $labels.fs }} has missed a scheduled snapshot'
      - alert: EtcfsPromotionWouldFail
        expr: >
          max by (fs) (etcfs_promotion_etcd_bytes) + max by (fs) (etcfs_etcd_used_bytes)
          > 0.8 * max by (fs) (etcfs_etcd_quota_bytes)
        for: 30m
        annotations:
          summary: 'The etcd of {{ $labels.fs }} has no room to promote all copies'

      - alert: EtcfsReplicaStale
        expr: >
          time() - max by (fs, volume, volume_id) (etcfs_volume_replica_timestamp_seconds) > 2 * 3600
          or on (fs) time() - max by (fs) (etcfs_stalest_replica_timestamp_seconds) > 2 * 3600
        for: 15m
        annotations:
          summary: '{{ or $labels.volume "A volume" }} on {{ $labels.fs }} has not been replicated for {{ $value | humanizeDuration }}'
