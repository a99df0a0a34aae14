"""Every metric that a sidecar serves: the one table from which docs/metrics.md is written, and with which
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
        Metric("tikv_pitr_tasks", "gauge", "tasks", (), "registered tasks known to this process; 0 means that nothing is captured"),
        Metric(
            "tikv_pitr_checkpoint_lag_seconds", "gauge", "seconds", ("task",),
            "PD's time minus the checkpoint of the archive: the writes that would be lost now. Frozen while the task is paused or failing; 0 once it has "
            "reached `--end-ts`",
        ),
        Metric("tikv_pitr_cluster", "gauge", "0 or 1", ("cluster_id",), "1 for the cluster that the process is connected to"),
        Metric(
            "tikv_pitr_snapshot_failures", "gauge", "attempts", ("task",),
            "failed snapshot attempts since the last successful snapshot; reported by the process that coordinates the task",
        ),
        Metric(
            "tikv_pitr_upkeep_failures", "gauge", "attempts", ("task", "work"),
            "consecutive failures of a background job: `index` (indexing metadata files), `snapshots` (creating snapshots from the archive, "
            "`snapshot-from-archive-after`), `sorting` (`[log-sorting]`), `retention` (deleting data outside the retention period), "
            "`check` (all checks of the archive), `verification` (test restores that only another process is configured for), "
            "`plaintext` (checking that new flushes are encrypted), `key_ring` (letting every master key open the log), "
            "`summaries` (summarizing snapshots for restores), `br_backups` (listing the full backups of BR), "
            "`hidden_commits` (searching for commits that sidecars do not receive), "
            "`versions` (checking the versions of the stores)",
        ),
        Metric(
            "tikv_pitr_upkeep_overdue", "gauge", "0 or 1", ("task", "work", "store", "cause"),
            "1 if a background job is [overdue](guides/monitor.md#background-jobs). `work` is as above, `cluster_snapshots` or `copy`. `store` is set for a "
            "job of a store's sidecar. `cause` is an error code, `hanging` or `none`",
        ),
        Metric("tikv_pitr_upkeep_last_success_ts", "gauge", "TSO", ("task", "work", "store"), "when the job last did its work, or found none; 0 if never"),
        Metric("tikv_pitr_upkeep_last_failure_ts", "gauge", "TSO", ("task", "work", "store"), "when the job last failed; 0 if never"),
        Metric(
            "tikv_pitr_archive_read_ts", "gauge", "TSO", ("task",),
            "when the process last read the archive, which is the age of its findings about it; 0 if never",
        ),
        Metric(
            "tikv_pitr_last_confirmed_ts", "gauge", "TSO", ("task",),
            "last point in time at which the audit or `verify live` found the log equal to the cluster; 0 if never",
        ),
        Metric(
            "tikv_pitr_log_difference", "gauge", "0 or 1", ("task", "difference"),
            "1 while the log contains times at which it was found to differ from the cluster. `difference` has the keys and times of the newest",
        ),
        Metric(
            "tikv_pitr_copy_lag_seconds", "gauge", "seconds", ("copy",),
            "age of the newest point in time that the second copy can restore; until there is one, the time since copying began. Also served by "
            "`archive copy --follow --status-addr`",
        ),
        Metric("tikv_pitr_copy_failures", "gauge", "attempts", ("copy",), "consecutive passes of the second copy that failed or were incomplete"),
        Metric("tikv_pitr_recoverable_from_ts", "gauge", "TSO", ("task",), "earliest point in time to which the archive can be restored"),
        Metric(
            "tikv_pitr_last_proof_ts", "gauge", "TSO", ("task", "outcome"),
            "time and outcome of the last check of the archive by `gaps`, `verify data` or `restore point`: `proven`, `unknown`, `gaps`, `damaged`; "
            "`restored`, `restored, but not proved`, `not restored as the archive has it`. A loss that precedes a later snapshot is reported as `unknown`",
        ),
        Metric(
            "tikv_pitr_last_verification_ts", "gauge", "TSO", ("task", "kind", "outcome"),
            "time and outcome of the last completed `verify restore` or `verify live`: `passed` or `failed`",
        ),
        Metric("tikv_pitr_last_verification_milliseconds", "gauge", "milliseconds", ("task", "kind"), "duration of the last verification"),
        Metric(
            "tikv_pitr_restore_seconds", "gauge", "seconds", ("task",),
            "estimated duration of a restore to the latest point in time, based on the last `verify restore`; absent before the first one",
        ),
        Metric("tikv_pitr_sorted_log_bytes", "counter", "bytes", (), "bytes of the log that this process has sorted (`[log-sorting]`)"),
        Metric("tikv_pitr_restore_time_limit_seconds", "gauge", "seconds", (), "the setting `restore-time-limit`; 0 means no limit"),
        Metric(
            "tikv_pitr_archive_bytes", "gauge", "bytes", ("task", "part"),
            "size of the archive, measured once a day: `log`, `snapshots`, `indexes`, `long_term`",
        ),
        Metric("tikv_pitr_archive_monthly_bytes", "gauge", "bytes", ("task",), "projected growth of the log in 30 days, based on the last day"),
        Metric(
            "tikv_pitr_archive_monthly_write_requests", "gauge", "requests", ("task",),
            "projected writes and listings of the archive in 30 days, based on the last day",
        ),
        Metric(
            "tikv_pitr_archive_losses", "gauge", "losses", ("task",),
            "missing or damaged parts of the archive that are not needed to restore the latest state: gaps before the latest snapshot, and damaged "
            "snapshots",
        ),
        Metric(
            "tikv_pitr_version_hazards", "gauge", "limitations", ("task",),
            "[limitations](tikv-versions.md) of the stores' versions by which the task can crash a store or write plaintext",
        ),
        Metric(
            "tikv_pitr_protected", "gauge", "0 or 1", ("task", "cause"),
            "1 if new writes will be restorable, as in `status`. `cause` is [the most important finding](alerts.md#tikvpitrnotprotected), or `none`. "
            "Without a task, `task` is empty",
        ),
        Metric(
            "tikv_pitr_warning", "gauge", "0 or 1", ("task", "cause"),
            "1 for each [finding](alerts.md#tikvpitrneedsattention) that does not end the protection; absent without one",
        ),
        Metric(
            "tikv_pitr_pinned_bytes", "gauge", "bytes", ("task", "pin"),
            "size of the data that the last truncation retained only because of pins; `pin` is the earliest one",
        ),
        Metric(
            "tikv_pitr_long_term_states", "gauge", "states", ("task",),
            "long-term states; this and the next three are reported by the process that runs the jobs, if the archive has a policy or a state",
        ),
        Metric("tikv_pitr_long_term_damaged_states", "gauge", "states", ("task",), "long-term states that need a missing or damaged object"),
        Metric("tikv_pitr_long_term_bytes", "gauge", "bytes", ("task",), "size of the files of all long-term states, each counted once"),
        Metric("tikv_pitr_long_term_verified_ts", "gauge", "TSO", ("task",), "time of the oldest verification of a long-term state; absent without a state"),
        Metric("tikv_pitr_plaintext_written", "gauge", "0 or 1", ("task",), "1 if plaintext was written to the encrypted archive in the last day"),
        Metric("tikv_log_backup_task_status", "gauge", "state", ("task",), "0 running, 1 paused, 2 error"),
        Metric("tikv_log_backup_store_checkpoint_ts", "gauge", "TSO", ("task",), "the global checkpoint"),
        Metric(
            "tikv_pitr_store_state", "gauge", "0 or 1", ("store", "task", "state"),
            "1 for the current [state](guides/monitor.md#task-states) of a task on each store: `loading`, `running`, `paused`, `finished`, `failing`, "
            "`not_loaded`, `no_sidecar`, `logged_by_tikv`, `not_coordinated`",
        ),
        Metric("tikv_pitr_foreign_imports", "gauge", "processes", (), "running imports and restores by BR and TiDB Lightning; their writes are not logged"),
        Metric("tikv_pitr_gc_margin_seconds", "gauge", "seconds", ("task",), "checkpoint minus PD's GC safepoint; negative if history was lost"),
        Metric(
            "tikv_stream_metadata_event_count", "counter", "events", ("type",),
            "events of the task registry: `task_add`, `task_remove`, `task_pause`, `task_resume`, `error`",
        ),
        Metric("tikv_log_backup_enabled", "counter", "0 or 1", (), "1 once the process has started"),
    ],
    "Capture": [
        Metric("tikv_log_backup_handle_kv_batch", "histogram", "records", (), "records per batch; the sum is the total number of records"),
        Metric(
            "tikv_log_backup_skip_kv_count", "counter", "records", (),
            "records dropped because they are outside the task's ranges or belong to an ended subscription",
        ),
        Metric("tikv_log_backup_event_handle_duration_sec", "histogram", "seconds", ("stage",), "processing time per batch: `save_to_temp_file`"),
        Metric("tikv_log_backup_observed_region", "gauge", "regions", (), "observed regions"),
        Metric("tikv_log_backup_active_subscription_number", "gauge", "subscriptions", (), "active subscriptions"),
        Metric(
            "tikv_pitr_cdc_regions", "gauge", "regions", ("task", "state"),
            "subscribed regions: `scanning`, `verifying` (scanned, GC is being checked), `live`, `waiting` for a scan, `failing` in the last few minutes, "
            "`lost` to GC",
        ),
        Metric(
            "tikv_pitr_cdc_ends", "counter", "subscriptions", ("kind",),
            "ended subscriptions by cause. Normal: `not_leader`, `epoch_not_match`, `region_not_found`, `server_is_busy`, `congested`, `stream`. Out of "
            "buffer space: `overrun`, `large_transaction`. Blocked by a lock that does not exist: `phantom_lock`. The store stopped reporting on the "
            "region: `silent`. Rows written by `br restore point`: `missing_prewrite`. Worth investigating: `duplicate_request`, `incompatible`, "
            "`cluster_id_mismatch`, `mismatch`, `unknown`",
        ),
        Metric(
            "tikv_pitr_cdc_bytes", "gauge", "bytes", ("task", "what"),
            "bytes buffered by the change stream: `queued` (in memory), `queued_disk`, `unfinished` (open transactions), `unfinished_memory` (their part "
            "in memory)",
        ),
        Metric("tikv_pitr_refused_events", "counter", "events", (), "events that had to wait for buffer space"),
    ],
    "Flush": [
        Metric(
            "tikv_pitr_flush_interval_seconds", "gauge", "seconds", (),
            "time between two flushes of a store: the interval that `serve` requests, or else `log-backup.max-flush-interval`",
        ),
        Metric("tikv_log_backup_flush_duration_sec", "histogram", "seconds", ("stage",), "duration of each flush stage: `generate_metadata`, `save_files`"),
        Metric("tikv_log_backup_flush_file_size", "histogram", "bytes", (), "size of each log file"),
        Metric("tikv_log_backup_upload_file_size_bytes", "counter", "bytes", ("type",), "bytes uploaded: `log`, `metadata`"),
        Metric("tikv_pitr_pending_generations", "gauge", "0 or 1", (), "1 while a flush has started and not yet succeeded"),
        Metric("tikv_pitr_flushed_generations", "counter", "flushes", (), "flushes that became durable"),
        Metric("tikv_pitr_seal_pause_seconds", "histogram", "seconds", (), "time that capture was paused for a flush"),
        Metric(
            "tikv_log_backup_errors", "counter", "errors", ("type",),
            "errors that are retried: `flush` (including flushes of a TiKV that writes the log itself) and `publish`",
        ),
        Metric(
            "tikv_log_backup_fatal_errors", "counter", "errors", ("type",),
            "errors that require attention: `PITR:Gap` (history lost to GC), `PITR:Fork` (the archive contains a different history), `frontier_gap`, "
            "`bad_record`",
        ),
    ],
    "Memory and disk": [
        Metric("tikv_log_backup_heap_memory", "gauge", "bytes", (), "bytes reserved from the memory budget"),
        Metric("tikv_pitr_memory_budget_bytes", "gauge", "bytes", (), "the setting `memory-budget`"),
        Metric("tikv_pitr_memory_peak_bytes", "gauge", "bytes", (), "peak reservation from the memory budget"),
        Metric("tikv_pitr_temp_files_bytes", "gauge", "bytes", (), "bytes in temporary files"),
        Metric("tikv_pitr_temp_files_quota_bytes", "gauge", "bytes", (), "the setting `temp-file-quota`"),
        Metric("tikv_pitr_temp_disk_free_bytes", "gauge", "bytes", (), "free bytes on the disk of `temp-path`"),
    ],
    "Coordinator and GC": [
        Metric("tikv_pitr_coordinator_leads", "gauge", "0 or 1", (), "1 while this process coordinates the checkpoints; the sum over all processes is 1"),
        Metric("tikv_pitr_coordinator_checkpoint_ts", "gauge", "TSO", ("task",), "checkpoint of a task, reported by the coordinator"),
        Metric("tikv_pitr_gc_driver_safe_point_ts", "gauge", "TSO", (), "GC safepoint after the last GC round of this process; 0 if it does not drive GC"),
        Metric("tikv_pitr_gc_driver_stuck", "gauge", "0 or 1", (), "1 if the last GC round failed to advance the safepoint"),
    ],
    "Process log": [
        Metric("tikv_pitr_dropped_log_lines", "counter", "lines", (), "lines that were dropped because the reader of stderr did not keep up"),
    ],
    "Restore worker": [
        Metric(
            "tikv_import_rpc_duration", "histogram", "seconds", ("request", "result"),
            "duration of `ImportSST` requests, including their wait. As in TiKV, `result` is `ok` even if the response contains an error",
        ),
        Metric("tikv_import_rpc_count", "gauge", "requests", ("type",), "running and waiting requests"),
        Metric(
            "tikv_import_error_counter", "counter", "requests", ("type", "error"),
            "failed requests, by region error; `grpc` for a gRPC status, and `unknown` for any other error in a response",
        ),
        Metric("tikv_import_download_bytes", "histogram", "bytes", (), "size of downloaded SST files and of decompressed log slices"),
        Metric("tikv_import_apply_bytes", "histogram", "bytes", (), "size of the batches that `Apply` has written"),
        Metric("tikv_import_ingest_bytes", "histogram", "bytes", (), "size of the files of each successful ingest request"),
    ],
    "Standby": [
        Metric(
            "tikv_pitr_standby_phase", "gauge", "0 or 1", ("phase",),
            "1 for the current phase: `loading`, `following`, `reloading`, `blocked`, `stopped`, `promoting`, `promoted`; `unknown` if PD does not respond, "
            "and then the other series are absent",
        ),
        Metric("tikv_pitr_standby_position_ts", "gauge", "TSO", (), "point in time at which the standby equals the source; absent during the first load"),
        Metric("tikv_pitr_standby_lag_seconds", "gauge", "seconds", (), "the current time minus the position of the standby, including the delay"),
        Metric("tikv_pitr_standby_delay_seconds", "gauge", "seconds", (), "how far the standby stays behind on purpose (`--delay`)"),
        Metric(
            "tikv_pitr_standby_diverged", "gauge", "0 or 1", (),
            "1 if a client has written to the standby, a key differs from the archive, or it has passed a change that bypassed the log",
        ),
        Metric("tikv_pitr_standby_obstacles", "gauge", "reasons", (), "why any promotion would be refused, such as stores that are down or full"),
        Metric("tikv_pitr_standby_last_comparison_ts", "gauge", "TSO", (), "when all keys were last compared with the archive, or loaded from it"),
        Metric("tikv_pitr_standby_promotion_seconds", "gauge", "seconds", (), "estimated duration of a promotion to the end of the archive"),
        Metric("tikv_pitr_standby_reloads", "counter", "reloads", (), "completed reloads of the standby"),
    ],
    "Certificates": [
        Metric(
            "tikv_pitr_certificate_expiry_timestamp_seconds", "gauge", "unix time", (),
            "expiry time of the certificate of this process, in seconds since 1970",
        ),
        Metric("tikv_pitr_certificate_reloads", "gauge", "reloads", (), "certificate reloads since the process started"),
        Metric(
            "tikv_pitr_certificate_files_unusable", "gauge", "0 or 1", (),
            "1 while the certificate files are unusable and the previous certificates remain in use",
        ),
    ],
}
