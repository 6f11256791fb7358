# The alerts of docs/monitoring.md. MEMBERS becomes the release's label matchers, and REPLICAS its
# replica count. The defaults are `for: 1m` and `severity: warning`.
QuorateNoLeader:
  expr: etcd_server_has_leader{MEMBERS} == 0
  severity: critical
  summary: A member cannot reach a quorum.
QuorateDiskBlocked:
  expr: quorate_disk_full{MEMBERS} + quorate_disk_stalled{MEMBERS} > 0
  summary: A member acknowledges no writes, because its disk is full or stalled.
QuorateMemberDown:
  # Unlike `up == 0`, this includes pods that are pending, or waiting to join.
  expr: (count(etcd_server_is_learner{MEMBERS} == 0) or vector(0)) < REPLICAS
  for: 5m
  severity: critical
  summary: A member is down, or has not joined the cluster.
QuorateAlarm:
  expr: etcd_debugging_server_alarms{MEMBERS} > 0
  severity: critical
  summary: An alarm is active. Run `quorate status`.
QuorateOnlyOneCopy:
  expr: quorate_witness_alone{MEMBERS} == 1
  severity: critical
  summary: A member runs alone with the witness, so new writes have only one copy.
QuorateWitnessUnreachable:
  expr: quorate_witness_problem{MEMBERS,reason='unreachable'} == 1
  for: 2m
  summary: The witness is unreachable, so a member cannot take over.
QuorateWitnessProblem:
  expr: quorate_witness_problem{MEMBERS,reason!='unreachable'} == 1
  summary: The witness would not vote for a member. Run `quorate status`.
QuorateFrequentElections:
  expr: increase(etcd_server_leader_changes_seen_total{MEMBERS}[15m]) > 3
  summary: A slow disk or network is causing elections.
QuorateFailedWrites:
  expr: increase(etcd_server_proposals_failed_total{MEMBERS}[5m]) > 5
  summary: Writes time out or are canceled.
QuorateSlowDisk:
  expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{MEMBERS}[5m])) > 0.5
  for: 10m
  summary: WAL syncs take more than 500 ms.
QuorateQuotaNearlyReached:
  expr: etcd_mvcc_db_total_size_in_bytes{MEMBERS} / etcd_server_quota_backend_bytes{MEMBERS} > 0.8
  summary: The data uses more than 80% of the storage quota.
QuorateCertificateExpiring:
  expr: etcd_network_tls_not_after_timestamp_seconds{MEMBERS} - time() < 14 * 86400
  summary: A certificate, CA or revocation list expires within 14 days.
QuorateLowMemory:
  expr: quorate_memory_used_bytes{MEMBERS} / quorate_memory_limit_bytes{MEMBERS} > 0.75
  for: 5m
  summary: A member uses more than 75% of its memory limit.
QuorateCorruptFile:
  expr: increase(quorate_damaged_files_total{MEMBERS}[1d]) > 0
  summary: A data file was corrupt. Check that it was repaired.
QuorateFeaturePanic:
  expr: increase(quorate_feature_panics_total{MEMBERS}[1h]) > 0
  summary: An optional feature panicked.
QuorateRejectedRequests:
  expr: increase(quorate_refused_requests_total{MEMBERS}[5m]) > 0
  summary: Requests hit the limit named by the reason label.
QuorateBackupLagging:
  expr: max(quorate_backup_restorable_age_seconds{MEMBERS}) > 60
  for: 5m
  summary: Recent writes are not backed up.
QuorateBackupUntested:
  expr: max(quorate_backup_proof_age_seconds{MEMBERS}) > 2 * 86400
  summary: No restore test has passed for two days.
QuorateBackupCorrupt:
  expr: increase(quorate_backup_damages_total{MEMBERS}[1d]) > 0
  summary: A backup was corrupt. A full backup follows.
QuorateBackupOverdue:
  expr: max(quorate_backup_base_overdue_seconds{MEMBERS}) > 600
  summary: Full backups are failing.
QuorateBackupUndeletable:
  expr: max(quorate_backup_undeletable_objects{MEMBERS}) > 0
  summary: The backup repository denies deletions.
QuorateBackupConflict:
  expr: max(quorate_backup_conflicting_timelines{MEMBERS}) > 0
  summary: The backup repository has conflicting timelines.
QuorateBackupFollowerCheckFailed:
  expr: max(quorate_backup_follower_check_failed{MEMBERS}) > 0
  for: 5m
  summary: A follower could not take over the backups.
QuorateBackupStopped:
  expr: (sum(quorate_backup_uploading{MEMBERS}) or vector(0)) == 0
  for: 5m
  severity: critical
  summary: No member uploads backups.
