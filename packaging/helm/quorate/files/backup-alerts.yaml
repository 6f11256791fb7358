# Prometheus rules to load beside alerts.yaml if the cluster has backups.
groups:
  - name: quorate-backups
    rules:
      - alert: QuorateBackupLagging
        expr: max(quorate_backup_restorable_age_seconds{job='quorate'}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Recent writes are not backed up.
      - alert: QuorateBackupUntested
        expr: max(quorate_backup_proof_age_seconds{job='quorate'}) > 2 * 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: No restore test has passed for two days.
      - alert: QuorateBackupCorrupt
        expr: increase(quorate_backup_damages_total{job='quorate'}[1d]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A backup was corrupt. A full backup follows.
      - alert: QuorateBackupOverdue
        expr: max(quorate_backup_base_overdue_seconds{job='quorate'}) > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Full backups are failing.
      - alert: QuorateBackupUndeletable
        expr: max(quorate_backup_undeletable_objects{job='quorate'}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The backup repository denies deletions.
      - alert: QuorateBackupConflict
        expr: max(quorate_backup_conflicting_timelines{job='quorate'}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The backup repository has conflicting timelines.
      - alert: QuorateBackupFollowerCheckFailed
        expr: max(quorate_backup_follower_check_failed{job='quorate'}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A follower could not take over the backups.
      - alert: QuorateBackupStopped
        expr: (sum(quorate_backup_uploading{job='quorate'}) or vector(0)) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No member uploads backups.
