# Prometheus alerting rules. Scrape the status-addr of every `serve` process, with one job per cluster whose name contains
# `tikv-pitr`, or as docs/guides/tiup.md describes. docs/alerts.md has a runbook for each alert, and explains how to point the
# runbook links to your own copy.
groups:
  - name: tikv-pitr
    interval: 15s
    rules:
      # `for` would start again whenever the label `cause` changes, so the expression does the waiting:
      # 1. A task gets one alert, with the cause that most processes report, once it has been unprotected for a minute.
      # 2. The alert stays until the task has been protected for 30 s, and for ten minutes while no process reports the task.
      - alert: TikvPitrNotProtected
        expr: >-
          topk by (job, task) (1, count by (job, task, cause) (tikv_pitr_protected == 0))
          and on (job, task) (
          count_over_time((min by (job, task) (tikv_pitr_protected) == 0)[75s:15s]) >= 5
          or ALERTS{alertname="TikvPitrNotProtected",alertstate="firing"})
          or on (job, task) max by (job, task, cause) (ALERTS{alertname="TikvPitrNotProtected",alertstate="firing"})
          and on (job, task) (
          min_over_time(tikv_pitr_protected[30s]) == 0
          or last_over_time(tikv_pitr_protected[10m]) == 0 unless on (job) tikv_pitr_protected{cause!~"loading|unknown"})
        labels: {severity: critical}
        annotations:
          summary: >-
            New writes are not protected ({{ $labels.cause }}). Run `tikv-pitr status -u PD:2379` for the cause and the fix.
          runbook_url: docs/alerts.md#tikvpitrnotprotected
      - alert: TikvPitrNobody
        # Fires for each cluster that was seen in the last day, even if a job has several, and when no cluster is seen at all.
        expr: >-
          group by (job, cluster_id) (last_over_time(tikv_pitr_cluster[1d])) unless on (job, cluster_id) group by (job, cluster_id)
          (tikv_pitr_cluster) or on () absent(tikv_pitr_cluster)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            No tikv-pitr process{{ with $labels.cluster_id }} of cluster {{ . }}{{ end }} responds, so the cluster is probably not
            backed up. Check that `serve` is running and that Prometheus scrapes the right addresses.
          runbook_url: docs/alerts.md#tikvpitrnobody
      - alert: TikvPitrStoreDown
        expr: >-
          group by (job) (tikv_pitr_warning{cause="stores_down"} or tikv_pitr_protected{cause="stores_down"})
          unless on (job) ALERTS{alertname="TikvPitrNotProtected",alertstate="firing"}
        for: 90s
        labels: {severity: critical}
        annotations:
          summary: >-
            A TiKV cannot be reached. The log stops if a region loses the majority of its replicas. Run
            `tikv-pitr status -u PD:2379` to see which one, and start it.
          runbook_url: docs/alerts.md#tikvpitrstoredown
      - alert: TikvPitrGcAhead
        expr: min by (job, task) (tikv_pitr_gc_margin_seconds) < 0 unless on (job, task) tikv_pitr_protected{cause="history_lost"}
        labels: {severity: critical}
        annotations:
          summary: >-
            GC has passed the checkpoint, so a restart or a region move would now lose history. Do not restart anything. Run
            `tikv-pitr status -u PD:2379` to see what blocks the checkpoint.
          runbook_url: docs/alerts.md#tikvpitrgcahead
      - alert: TikvPitrLag
        # By the clock, because the lag metric stands still between the flushes of a sidecar. That one is used until the first checkpoint.
        expr: >-
          ((time() - (max by (job, task) (tikv_pitr_coordinator_checkpoint_ts) > 0) / 262144 / 1000
          or max by (job, task) (tikv_pitr_checkpoint_lag_seconds))
          and on (job, task) min by (job, task) (tikv_pitr_protected) == 1)
          > on (job) group_left () (2 * max by (job) (tikv_pitr_flush_interval_seconds) + 90)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            The archive is {{ $value | humanizeDuration }} behind, which its flush interval does not explain. Run
            `tikv-pitr status -u PD:2379` to see what blocks the checkpoint.
          runbook_url: docs/alerts.md#tikvpitrlag
      - alert: TikvPitrNeedsAttention
        # For an archive that was never checked, the age is counted from its start.
        expr: >-
          group by (job, task, cause) (
          tikv_pitr_warning{cause!~"stores_down|index_repair|only_br|other_credentials"}
          or label_replace(tikv_pitr_last_proof_ts{outcome!~"proven|unknown|restored|gaps"} > 0, "cause", "check_failed", "", "")
          or label_replace(time() - (max by (job, task) (tikv_pitr_last_proof_ts) or max by (job, task) (tikv_pitr_recoverable_from_ts))
          / 262144 / 1000 > 86400, "cause", "unchecked", "", "")
          or label_replace(time() - tikv_pitr_long_term_verified_ts / 262144 / 1000 > 30 * 86400, "cause", "long_term_unchecked", "", "")
          or label_replace(tikv_pitr_restore_seconds > on (job) group_left () max by (job) (tikv_pitr_restore_time_limit_seconds > 0),
          "cause", "restore_slow", "", "")
          or label_replace(tikv_pitr_gc_driver_stuck == 1, "cause", "gc_stuck", "", ""))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: >-
            The backup needs attention ({{ $labels.cause }}). Run `tikv-pitr status -u PD:2379 --verbose` for the details.
          runbook_url: docs/alerts.md#tikvpitrneedsattention
      - alert: TikvPitrProcess
        # TiUP puts all additional targets into the job `overwritten-cluster`. Other programs may fill the disk long before the quota is used.
        expr: >-
          group by (job, instance, cause) (
          label_replace(up{job=~".*tikv-pitr.*"} == 0 or up{job="overwritten-cluster",instance=~".*:20190"} == 0, "cause", "down", "", "")
          or label_replace(tikv_log_backup_heap_memory / tikv_pitr_memory_budget_bytes > 0.9, "cause", "memory", "", "")
          or label_replace(tikv_pitr_temp_files_bytes / tikv_pitr_temp_files_quota_bytes > 0.8 or tikv_pitr_temp_disk_free_bytes < 67108864,
          "cause", "disk", "", "")
          or label_replace(tikv_pitr_certificate_expiry_timestamp_seconds - time() < 14 * 86400, "cause", "certificate_expires", "", "")
          or label_replace(tikv_pitr_certificate_files_unusable == 1, "cause", "certificate_files", "", ""))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The tikv-pitr process at {{ $labels.instance }} has a problem ({{ $labels.cause }}). See its log.
          runbook_url: docs/alerts.md#tikvpitrprocess
      - alert: TikvPitrCopy
        expr: group by (job, copy) (tikv_pitr_copy_lag_seconds > 900 or tikv_pitr_copy_failures > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            The second copy in {{ $labels.copy }} is behind or incomplete. Run `tikv-pitr status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrcopy
      - alert: TikvPitrStandbyBehind
        expr: >-
          group by (job) (
          tikv_pitr_standby_lag_seconds - tikv_pitr_standby_delay_seconds > 600
          or tikv_pitr_standby_phase{phase=~"blocked|stopped|unknown"} == 1
          or last_over_time(tikv_pitr_standby_phase[1d]) unless on (job) tikv_pitr_standby_phase)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The standby is behind, does not follow its archive, or has no follower that responds. Run
            `tikv-pitr standby status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrstandbybehind
      - alert: TikvPitrStandbyUnusable
        expr: >-
          group by (job) (tikv_pitr_standby_diverged == 1 or tikv_pitr_standby_obstacles > 0 and on (job) tikv_pitr_standby_position_ts)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: >-
            The standby could not take clients, or its data may be wrong. Run `tikv-pitr standby status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrstandbyunusable
