"""Every metric that a sidecar serves: the one table from which docs/metrics.md and the dashboard are written, and with which
tests/test_metrics.py compares what a running sidecar says."""

from typing import NamedTuple


class Metric(NamedTuple):
    name: str
    kind: str
    # `TSO`: a moment as PD counts it; `unix time`: one in seconds since 1970; `0 or 1`: a statement that holds or not.
    unit: str
    labels: tuple[str, ...]
    meaning: str


SECTIONS = {
    "Tasks": [
        Metric("tikv_pitr_tasks", "gauge", "tasks", (), "tasks that are registered, as this process knows them; 0: nothing is captured"),
        Metric(
            "tikv_pitr_checkpoint_lag_seconds", "gauge", "seconds", ("task",),
            "PD's time minus the checkpoint of the archive: what would be lost now. Stands still while the task is paused or fails; 0 once it has "
            "reached `--end-ts`",
        ),
        Metric("tikv_pitr_cluster", "gauge", "0 or 1", ("cluster_id",), "1 for the cluster that the process is connected to"),
        Metric(
            "tikv_pitr_snapshot_failures", "gauge", "attempts", ("task",),
            "failed attempts to take a snapshot that is due, since one was taken; from the process that coordinates the task",
        ),
        Metric(
            "tikv_pitr_upkeep_failures", "gauge", "attempts", ("task", "work"),
            "failed attempts in a row to keep the archive quick to restore: `index` of its metas, `snapshots` made of it (`base-make-after`), `sorting` "
            "(`log-sorting.enable`)",
        ),
        Metric("tikv_pitr_recoverable_from_ts", "gauge", "TSO", ("task",), "the first moment to which the archive can be restored, a TSO"),
        Metric(
            "tikv_pitr_last_proof_ts", "gauge", "TSO", ("task", "outcome"),
            "when `gaps`, `verify data` or `restore point` last checked the archive, a TSO, and what was found: `proven`, `unknown`, `gaps`, `damaged`; "
            "`restored`, `restored, but not proved`, `not restored as the archive has it`. A loss that a later snapshot has ended is `unknown`",
        ),
        Metric(
            "tikv_pitr_last_verification_ts", "gauge", "TSO", ("task", "kind", "outcome"),
            "when `verify restore` or `verify live` last came to a result, a TSO, and which: `passed` or `failed`",
        ),
        Metric("tikv_pitr_last_verification_milliseconds", "gauge", "milliseconds", ("task", "kind"), "how long that took"),
        Metric(
            "tikv_pitr_restore_seconds", "gauge", "seconds", ("task",),
            "about how long a restore to the present takes, as fast as the last `verify restore` was; absent without one",
        ),
        Metric("tikv_pitr_sorted_log_bytes", "counter", "bytes", (), "bytes of the log that this process has sorted (`log-sorting.enable`)"),
        Metric("tikv_pitr_restore_time_limit_seconds", "gauge", "seconds", (), "`restore-time-limit` of the configuration; 0: none"),
        Metric("tikv_pitr_archive_bytes", "gauge", "bytes", ("task", "part"), "size of the archive, measured once a day: `log`, `snapshots`, `indexes`"),
        Metric("tikv_pitr_archive_monthly_bytes", "gauge", "bytes", ("task",), "what the log adds to the archive in 30 days like the last one"),
        Metric("tikv_pitr_archive_monthly_write_requests", "gauge", "requests", ("task",), "write requests to the archive in 30 days like the last one"),
        Metric(
            "tikv_pitr_archive_losses", "gauge", "losses", ("task",),
            "missing or damaged parts of the archive that a restore of the newest state does not need: gaps before the newest snapshot, and damaged "
            "snapshots",
        ),
        Metric("tikv_log_backup_task_status", "gauge", "state", ("task",), "0 running, 1 paused, 2 error"),
        Metric("tikv_log_backup_store_checkpoint_ts", "gauge", "TSO", ("task",), "the global checkpoint, a TSO"),
        Metric(
            "tikv_pitr_store_state", "gauge", "0 or 1", ("store", "task", "state"),
            "1 for the [state](guides/monitor.md#task-states) that a task is in on each store of the cluster: `loading`, `running`, `paused`, "
            "`finished`, `failing`, `not_loaded`, `no_sidecar`, `logged_by_tikv`, `not_coordinated`",
        ),
        Metric(
            "tikv_pitr_foreign_imports", "gauge", "processes", (),
            "imports and restores by BR and TiDB Lightning that are at work in the cluster; the log does not get what they write",
        ),
        Metric("tikv_pitr_gc_margin_seconds", "gauge", "seconds", ("task",), "checkpoint minus PD's GC safepoint; below 0: history was lost"),
        Metric(
            "tikv_stream_metadata_event_count", "counter", "events", ("type",),
            "events of the task registry: `task_add`, `task_remove`, `task_pause`, `task_resume`, `error`",
        ),
        Metric("tikv_log_backup_enabled", "counter", "0 or 1", (), "1 since the start of the process"),
    ],
    "Capture": [
        Metric("tikv_log_backup_handle_kv_batch", "histogram", "records", (), "records a batch; its sum is the number of records"),
        Metric("tikv_log_backup_skip_kv_count", "counter", "records", (), "records dropped: outside of the task's ranges, or of a subscription that is over"),
        Metric("tikv_log_backup_event_handle_duration_sec", "histogram", "seconds", ("stage",), "seconds a batch, `save_to_temp_file`"),
        Metric("tikv_log_backup_observed_region", "gauge", "regions", (), "regions that are observed"),
        Metric("tikv_log_backup_active_subscription_number", "gauge", "subscriptions", (), "subscriptions that run"),
        Metric(
            "tikv_pitr_cdc_regions", "gauge", "regions", ("task", "state"),
            "regions that are followed: `scanning`, `verifying` (scanned, GC is being checked), `live`, `waiting` for a scan, `failing` within the last "
            "minutes, `lost` to GC",
        ),
        Metric(
            "tikv_pitr_cdc_ends", "counter", "subscriptions", ("kind",),
            "ends of subscriptions. Usual: `not_leader`, `epoch_not_match`, `region_not_found`, `server_is_busy`, `congested`, `stream`. Given back for "
            "lack of room: `overrun`, `large_transaction`. For a lock that does not exist: `phantom_lock`. Of a region of which the store said nothing "
            "any more: `silent`. Of rows that `br restore point` wrote: `missing_prewrite`. Worth a look: `duplicate_request`, `incompatible`, "
            "`cluster_id_mismatch`, `mismatch`, `unknown`",
        ),
        Metric(
            "tikv_pitr_cdc_bytes", "gauge", "bytes", ("task", "what"),
            "what the change stream holds: `queued` in memory, `queued_disk`, `unfinished` transactions, `unfinished_memory` of them",
        ),
        Metric("tikv_pitr_refused_events", "counter", "events", (), "events that found no room and had to wait"),
    ],
    "Flush": [
        Metric("tikv_pitr_flush_interval_seconds", "gauge", "seconds", (), "the longest time between two flushes, `log-backup.max-flush-interval`"),
        Metric("tikv_log_backup_flush_duration_sec", "histogram", "seconds", ("stage",), "seconds a flush: `generate_metadata`, `save_files`"),
        Metric("tikv_log_backup_flush_file_size", "histogram", "bytes", (), "bytes a log file"),
        Metric("tikv_log_backup_upload_file_size_bytes", "counter", "bytes", ("type",), "bytes uploaded: `log`, `metadata`"),
        Metric("tikv_pitr_pending_generations", "gauge", "0 or 1", (), "1 while a flush has begun and did not succeed yet"),
        Metric("tikv_pitr_flushed_generations", "counter", "flushes", (), "flushes that became durable"),
        Metric("tikv_pitr_seal_pause_seconds", "histogram", "seconds", (), "how long capture stood still for a flush"),
        Metric(
            "tikv_log_backup_errors", "counter", "errors", ("type",),
            "errors that are tried again: `flush`, also of a TiKV that writes the log itself, and `publish`",
        ),
        Metric(
            "tikv_log_backup_fatal_errors", "counter", "errors", ("type",),
            "errors that somebody should look at: `PITR:Gap` (history lost to GC), `PITR:Fork` (the archive holds another history), "
            "`frontier_gap`, `bad_record`",
        ),
    ],
    "Memory and disk": [
        Metric("tikv_log_backup_heap_memory", "gauge", "bytes", (), "bytes reserved from the memory budget"),
        Metric("tikv_pitr_memory_budget_bytes", "gauge", "bytes", (), "its limit, `memory-budget`"),
        Metric("tikv_pitr_memory_peak_bytes", "gauge", "bytes", (), "the most that was reserved at a time"),
        Metric("tikv_pitr_temp_files_bytes", "gauge", "bytes", (), "bytes in temporary files"),
        Metric("tikv_pitr_temp_files_quota_bytes", "gauge", "bytes", (), "their limit, `temp-file-quota`"),
        Metric("tikv_pitr_temp_disk_free_bytes", "gauge", "bytes", (), "free bytes on the disk of `temp-path`"),
    ],
    "Coordinator and GC": [
        Metric("tikv_pitr_coordinator_leads", "gauge", "0 or 1", (), "1 while this process coordinates the checkpoints; the sum over all is 1"),
        Metric("tikv_pitr_coordinator_checkpoint_ts", "gauge", "TSO", ("task",), "checkpoint of a task, a TSO, from the process that leads"),
        Metric("tikv_pitr_gc_driver_safe_point_ts", "gauge", "TSO", (), "GC safepoint after the last round of GC that this process drove; 0: it drives none"),
        Metric("tikv_pitr_gc_driver_stuck", "gauge", "0 or 1", (), "1 while the last round moved nothing by a failure"),
    ],
    "Log of the process": [
        Metric("tikv_pitr_dropped_log_lines", "counter", "lines", (), "lines that were dropped because the reader of stderr did not keep up"),
    ],
    "Certificates": [
        Metric("tikv_pitr_certificate_expiry_timestamp_seconds", "gauge", "unix time", (), "when the certificate of this process ends, in seconds since 1970"),
        Metric("tikv_pitr_certificate_reloads", "gauge", "reloads", (), "how often changed files were taken since the start"),
        Metric("tikv_pitr_certificate_files_unusable", "gauge", "0 or 1", (), "1 while the files that are there cannot be used, and older ones are"),
    ],
}
