# Prometheus alerting rules. Scrape the status-addr of every `serve` process, with one job per cluster whose name contains
# `tikv-pitr`, or as docs/guides/tiup.md describes. docs/alerts.md has a runbook for each alert, and explains how to point the
# runbook links to your own copy.
groups:
  - name: tikv-pitr
    rules:
      # Computed from the checkpoint and the clock, because the lag metric is frozen while a task is paused or failing. That
      # metric is used only until the first checkpoint.
      - alert: TikvPitrLag
        expr: >-
          ((time() - (max by (job, task) (tikv_pitr_coordinator_checkpoint_ts) > 0) / 262144 / 1000
          or max by (job, task) (tikv_pitr_checkpoint_lag_seconds))
          unless on (job, task) tikv_pitr_store_state{state="finished"} == 1)
          > on (job) group_left () 2 * max by (job) (tikv_pitr_flush_interval_seconds)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            The archive of task {{ $labels.task }} is {{ $value | humanizeDuration }} behind, which is more than two flush
            intervals. Run `tikv-pitr status -u PD:2379` to see what blocks the checkpoint.
          runbook_url: docs/alerts.md#tikvpitrlag
      - alert: TikvPitrLag
        expr: >-
          ((time() - (max by (job, task) (tikv_pitr_coordinator_checkpoint_ts) > 0) / 262144 / 1000
          or max by (job, task) (tikv_pitr_checkpoint_lag_seconds))
          unless on (job, task) tikv_pitr_store_state{state="finished"} == 1)
          > on (job) group_left () clamp_min(2 * max by (job) (tikv_pitr_flush_interval_seconds), 600)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            If the cluster of task {{ $labels.task }} were lost now, the last {{ $value | humanizeDuration }} of writes would be
            lost. Run `tikv-pitr status -u PD:2379` to see what blocks the checkpoint.
          runbook_url: docs/alerts.md#tikvpitrlag
      - alert: TikvPitrPaused
        # TiKV has the same metric, in TiUP's job `tikv`. Here and in the next rule, it counts only if no other job reports the task.
        expr: max by (job, task) (tikv_log_backup_task_status{job!="tikv"} or on (task) tikv_log_backup_task_status) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Task {{ $labels.task }} is paused, and nothing is written to its archive. Run `tikv-pitr log status -u PD:2379` to see
            who paused it and why, then `tikv-pitr log resume -u PD:2379 --task-name {{ $labels.task }}`.
          runbook_url: docs/alerts.md#tikvpitrpaused
      - alert: TikvPitrFails
        expr: max by (job, task) (tikv_log_backup_task_status{job!="tikv"} or on (task) tikv_log_backup_task_status) == 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            Task {{ $labels.task }} is failing or was paused after a failure, and its archive does not advance. Run
            `tikv-pitr log status -u PD:2379` for the cause and the fix.
          runbook_url: docs/alerts.md#tikvpitrfails
      - alert: TikvPitrNoTask
        expr: max by (job) (tikv_pitr_tasks) == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: >-
            tikv-pitr is running, but there is no task, so the cluster is not backed up. Start one with
            `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`.
          runbook_url: docs/alerts.md#tikvpitrnotask
      - alert: TikvPitrGcAhead
        expr: min by (job, task) (tikv_pitr_gc_margin_seconds) < 0
        labels: {severity: critical}
        annotations:
          summary: >-
            GC has passed the checkpoint of task {{ $labels.task }}, so a restart or a region move would now lose history. Keep the
            sidecars running, and fix the cause of the lag.
          runbook_url: docs/alerts.md#tikvpitrgcahead
      - alert: TikvPitrFlushFails
        expr: max by (job, instance) (increase(tikv_log_backup_errors{type="flush"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} cannot write to the archive, and changes are buffered in memory and on disk. Run
            `tikv-pitr status -u PD:2379` for the cause, then check the storage and its credentials.
          runbook_url: docs/alerts.md#tikvpitrflushfails
      - alert: TikvPitrMemory
        expr: max by (job, instance) (tikv_log_backup_heap_memory / tikv_pitr_memory_budget_bytes) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory budget, because the storage does not keep up
            with the writes. Check the speed of the storage, or raise `memory-budget`.
          runbook_url: docs/alerts.md#tikvpitrmemory
      - alert: TikvPitrDisk
        # Other programs may fill the disk long before the quota is used.
        expr: >-
          max by (job, instance) (tikv_pitr_temp_files_bytes / tikv_pitr_temp_files_quota_bytes) > 0.8
          or min by (job, instance) (tikv_pitr_temp_disk_free_bytes) < 67108864
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} is running out of disk space for buffered changes. Make the storage available again, free up
            space in `temp-path`, or raise `temp-file-quota`.
          runbook_url: docs/alerts.md#tikvpitrdisk
      - alert: TikvPitrSnapshotFails
        expr: max by (job, task) (tikv_pitr_snapshot_failures) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: >-
            Snapshots of task {{ $labels.task }} have failed {{ $value }} times in a row, so restores take increasingly long. Run
            `tikv-pitr status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrsnapshotfails
      - alert: TikvPitrRetentionFails
        expr: max by (job, task) (tikv_pitr_upkeep_failures{work="retention"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            Data outside the retention period of task {{ $labels.task }} cannot be deleted, so its archive keeps growing. See the
            log of `serve` for the cause.
          runbook_url: docs/alerts.md#tikvpitrretentionfails
      - alert: TikvPitrJobOverdue
        expr: max by (job, task, work, cause) (tikv_pitr_upkeep_overdue) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: >-
            The background job {{ $labels.work }} of task {{ $labels.task }} is overdue ({{ $labels.cause }}). Run
            `tikv-pitr status -u PD:2379` for the cause and the fix.
          runbook_url: docs/alerts.md#tikvpitrjoboverdue
      - alert: TikvPitrDifference
        expr: max by (job, task, difference) (tikv_pitr_log_difference) == 1
        labels: {severity: warning}
        annotations:
          summary: >-
            The log of task {{ $labels.task }} was found to differ from the cluster: {{ $labels.difference }}. Run
            `tikv-pitr status -u PD:2379` to see which times can be restored exactly.
          runbook_url: docs/alerts.md#tikvpitrdifference
      - alert: TikvPitrPinned
        expr: max by (job, task, pin) (tikv_pitr_pinned_bytes) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            The pin {{ $labels.pin }} retains {{ $value | humanize1024 }}B outside the retention period of task {{ $labels.task }}.
            If it is no longer needed, run `tikv-pitr release NAME -s URL`.
          runbook_url: docs/alerts.md#tikvpitrpinned
      - alert: TikvPitrLongTerm
        expr: max by (job, task) (tikv_pitr_long_term_damaged_states) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            Long-term states of task {{ $labels.task }} are damaged. Run `tikv-pitr status -u PD:2379` for the objects and the fix.
          runbook_url: docs/alerts.md#tikvpitrlongterm
      - alert: TikvPitrLongTerm
        expr: time() - max by (job, task) (tikv_pitr_long_term_verified_ts) / 262144 / 1000 > 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            A long-term state of task {{ $labels.task }} has not been verified for 30 days. Run `tikv-pitr verify data -s URL`.
          runbook_url: docs/alerts.md#tikvpitrlongterm
      - alert: TikvPitrNotRestorable
        expr: min by (job, task) (tikv_pitr_protected{cause=~"refused|inexact|no_snapshot|unreadable"}) == 0
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: >-
            The log of task {{ $labels.task }} is running, but its latest state cannot be restored exactly. Run
            `tikv-pitr status -u PD:2379` for the cause and the fix.
          runbook_url: docs/alerts.md#tikvpitrnotrestorable
      - alert: TikvPitrStandbyLag
        expr: max by (job) (tikv_pitr_standby_lag_seconds - tikv_pitr_standby_delay_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The standby is {{ $value | humanizeDuration }} further behind than its delay.
            Run `tikv-pitr standby status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrstandbylag
      - alert: TikvPitrStandbyStopped
        expr: >-
          max by (job) (tikv_pitr_standby_phase{phase=~"blocked|stopped|unknown"}) == 1 or (group by (job)
          (last_over_time(tikv_pitr_standby_phase[1d])) unless on (job) group by (job) (tikv_pitr_standby_phase))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            The standby does not follow its archive, or no follower responds.
            Run `tikv-pitr standby status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrstandbystopped
      - alert: TikvPitrStandbyDiverged
        expr: max by (job) (tikv_pitr_standby_diverged) == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: >-
            The data of the standby is or may be wrong.
            Run `tikv-pitr standby status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrstandbydiverged
      - alert: TikvPitrStandbyNotReady
        expr: min by (job) (tikv_pitr_standby_obstacles) > 0 and on (job) tikv_pitr_standby_position_ts
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: >-
            The standby could not take clients.
            Run `tikv-pitr standby status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrstandbynotready
      - alert: TikvPitrCopyLag
        expr: max by (job, copy) (tikv_pitr_copy_lag_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The second copy in {{ $labels.copy }} is {{ $value | humanizeDuration }} behind. Run `tikv-pitr status -u PD:2379` for the
            cause.
          runbook_url: docs/alerts.md#tikvpitrcopylag
      - alert: TikvPitrCopyFails
        expr: max by (job, copy) (tikv_pitr_copy_failures) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: >-
            The second copy in {{ $labels.copy }} lacks a part of the archive, or its retention fails. See the log of the process that
            copies for the cause.
          runbook_url: docs/alerts.md#tikvpitrcopyfails
      - alert: TikvPitrProofOld
        # For an archive that was never checked, the age is counted from its start.
        expr: >-
          time() - (max by (job, task) (tikv_pitr_last_proof_ts) or max by (job, task) (tikv_pitr_recoverable_from_ts)) / 262144 / 1000
          > 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            The archive of task {{ $labels.task }} has not been checked for {{ $value | humanizeDuration }}. Run
            `tikv-pitr gaps -s URL`, and make sure that it is checked daily.
          runbook_url: docs/alerts.md#tikvpitrproofold
      - alert: TikvPitrProofFailed
        expr: >-
          max by (job, task, outcome) (tikv_pitr_last_proof_ts{outcome!~"proven|unknown|restored|gaps"}) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            The last check of the archive of task {{ $labels.task }} failed ({{ $labels.outcome }}). Run
            `tikv-pitr verify data -s URL` to list the problems.
          runbook_url: docs/alerts.md#tikvpitrprooffailed
      - alert: TikvPitrVerificationFailed
        expr: max by (job, task, kind) (tikv_pitr_last_verification_ts{outcome="failed"}) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            The last `verify {{ $labels.kind }}` of task {{ $labels.task }} failed, so a restore may not reproduce the data of the
            cluster. Run `tikv-pitr status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrverificationfailed
      - alert: TikvPitrRestoreSlow
        expr: >-
          max by (job, task) (tikv_pitr_restore_seconds)
          > on (job) group_left () max by (job) (tikv_pitr_restore_time_limit_seconds > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            A restore of task {{ $labels.task }} would take about {{ $value | humanizeDuration }}, which exceeds
            `restore-time-limit`. Take snapshots more often.
          runbook_url: docs/alerts.md#tikvpitrrestoreslow
      - alert: TikvPitrHole
        expr: max by (job, task) (tikv_pitr_last_proof_ts{outcome="gaps"}) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            The latest state of task {{ $labels.task }} cannot be restored, because objects are missing from its archive. Take a
            snapshot with `tikv-pitr snapshot create -u PD:2379`, and recover the objects that `tikv-pitr gaps -s URL` lists.
          runbook_url: docs/alerts.md#tikvpitrhole
      - alert: TikvPitrHole
        expr: max by (job, task) (tikv_pitr_archive_losses) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            Objects in the archive of task {{ $labels.task }} are missing or damaged. The latest state can be restored, but some
            earlier points in time cannot. `tikv-pitr gaps -s URL` lists the objects and the times.
          runbook_url: docs/alerts.md#tikvpitrhole
      - alert: TikvPitrCertificate
        expr: tikv_pitr_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Replace its files; no restart is
            needed.
          runbook_url: docs/alerts.md#tikvpitrcertificate
      - alert: TikvPitrCertificateFiles
        expr: tikv_pitr_certificate_files_unusable == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The new certificate files of {{ $labels.instance }} are unusable, so it continues with the previous ones. See its log
            for the cause.
          runbook_url: docs/alerts.md#tikvpitrcertificatefiles
      - alert: TikvPitrStoreAlone
        expr: max by (job, store) (tikv_pitr_store_state{state="no_sidecar"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Store {{ $labels.store }} has no sidecar that is connected to PD. Start one next to it. Until then, another sidecar
            captures its changes, which increases the lag.
          runbook_url: docs/alerts.md#tikvpitrstorealone
      - alert: TikvPitrSidecarGone
        # TiUP puts all additional targets into the job `overwritten-cluster`.
        expr: up{job=~".*tikv-pitr.*"} == 0 or up{job="overwritten-cluster",instance=~".*:20190"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            tikv-pitr at {{ $labels.instance }} does not respond. Check its log to see why it stopped, and start it again.
          runbook_url: docs/alerts.md#tikvpitrsidecargone
      - alert: TikvPitrNobody
        # Fires for each cluster that was seen in the last day, even if a job has several, and when no cluster is seen at all.
        expr: >-
          group by (job, cluster_id) (last_over_time(tikv_pitr_cluster[1d])) unless on (job, cluster_id) group by (job, cluster_id)
          (tikv_pitr_cluster) or on () absent(tikv_pitr_cluster)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            No tikv-pitr process{{ with $labels.cluster_id }} of cluster {{ . }}{{ end }} responds, so the cluster is probably not
            backed up. Check that `serve` is running and that Prometheus scrapes the right addresses.
          runbook_url: docs/alerts.md#tikvpitrnobody
      - alert: TikvPitrUnsafeVersion
        expr: max by (job, task) (tikv_pitr_version_hazards) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Task {{ $labels.task }} can crash a store or write plaintext on this TiKV version. Run `tikv-pitr status -u PD:2379`
            before you pause or stop it.
          runbook_url: docs/alerts.md#tikvpitrunsafeversion
      - alert: TikvPitrPlaintext
        expr: max by (job, task) (tikv_pitr_plaintext_written) == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            Plaintext was written to the encrypted archive of task {{ $labels.task }}. Run `tikv-pitr status -u PD:2379` for the
            file and the cause.
          runbook_url: docs/alerts.md#tikvpitrplaintext
      - alert: TikvPitrGcStuck
        expr: max by (job) (tikv_pitr_gc_driver_stuck) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            GC, which tikv-pitr drives in this cluster, does not advance, so old versions accumulate in the stores. Run
            `tikv-pitr status -u PD:2379` for the cause.
          runbook_url: docs/alerts.md#tikvpitrgcstuck
