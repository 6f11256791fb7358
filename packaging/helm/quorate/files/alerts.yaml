# Prometheus rules for the members in the scrape job `quorate`; see docs/operate/monitoring.md.
# The Helm chart reads this file too, and replaces each job='quorate' with its own label matchers.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        expr: etcd_server_has_leader{job='quorate'} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member cannot reach a quorum.
      - alert: QuorateDiskBlocked
        expr: quorate_disk_full{job='quorate'} + quorate_disk_stalled{job='quorate'} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A member acknowledges no writes, because its disk is full or stalled.
      - alert: QuorateDiskNeedsRoom
        expr: quorate_disk_needed_bytes{job='quorate'} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A member's disk has no room for new data. Run `quorate status`.
      - alert: QuorateMemberDown
        expr: up{job='quorate'} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A member is down, or has not joined the cluster.
      - alert: QuorateAlarm
        expr: etcd_debugging_server_alarms{job='quorate'} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: An alarm is active. Run `quorate status`.
      - alert: QuorateOnlyOneCopy
        expr: quorate_witness_alone{job='quorate'} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member runs alone with the witness, so new writes have only one copy.
      - alert: QuorateWitnessUnreachable
        expr: quorate_witness_problem{job='quorate',reason='unreachable'} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The witness is unreachable, so a member cannot take over.
      - alert: QuorateWitnessProblem
        expr: quorate_witness_problem{job='quorate',reason!='unreachable'} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The witness would not vote for a member. Run `quorate status`.
      - alert: QuorateFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job='quorate'}[15m]) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A slow disk or network is causing elections.
      - alert: QuorateFailedWrites
        expr: increase(etcd_server_proposals_failed_total{job='quorate'}[5m]) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Writes time out or are canceled.
      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job='quorate'}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: WAL syncs take more than 500 ms.
      - alert: QuorateQuotaNearlyReached
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job='quorate'} / etcd_server_quota_backend_bytes{job='quorate'} > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The data uses more than 80% of the storage quota.
      - alert: QuorateCertificateExpiring
        expr: etcd_network_tls_not_after_timestamp_seconds{job='quorate'} - time() < 14 * 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A certificate, CA or revocation list expires within 14 days.
      - alert: QuorateLowMemory
        expr: quorate_memory_used_bytes{job='quorate'} / quorate_memory_limit_bytes{job='quorate'} > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member uses more than 75% of its memory limit.
      - alert: QuorateCorruptFile
        expr: increase(quorate_damaged_files_total{job='quorate'}[1d]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A data file was corrupt. Check that it was repaired.
      - alert: QuorateFeaturePanic
        expr: increase(quorate_feature_panics_total{job='quorate'}[1h]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: An optional feature panicked.
      - alert: QuorateRejectedRequests
        expr: increase(quorate_refused_requests_total{job='quorate'}[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Requests hit the limit named by the reason label.
