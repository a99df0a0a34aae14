"""What the dashboard shows. The first screen has data with and without sidecars; each row has data while its feature runs."""

from typing import NamedTuple

GREEN, ORANGE, RED, NEUTRAL = "green", "orange", "red", "text"
TSO_TO_MS = "/ 262144"
# Stands for a value that does not exist yet.
NONE = -1


class Stat(NamedTuple):
    title: str
    description: str
    query: str
    # With `string`, the legend is shown instead of the value.
    unit: str
    # The color from each value on.
    steps: tuple[tuple[float | None, str], ...] = ((None, NEUTRAL),)
    # The text and the color for special values.
    texts: tuple[tuple[int, str, str], ...] = ()
    legend: str = "{{task}}"


class Chart(NamedTuple):
    title: str
    description: str
    unit: str
    # The legend of each query.
    queries: dict[str, str]


def of_cluster(metric: str, *matchers: str) -> str:
    return metric + "{" + ",".join(('job=~"$job"', *matchers)) + "}"


def of_process(metric: str, *matchers: str) -> str:
    return of_cluster(metric, 'instance=~"$instance"', *matchers)


def by_task(metric: str, *matchers: str) -> str:
    return f"max by (task) ({of_cluster(metric, *matchers)})"


def rate(series: str, by: str = "instance") -> str:
    return f"sum by ({by}) (rate({series}[$__rate_interval]))"


def age(tso: str) -> str:
    return f"time() - ({tso} > 0) {TSO_TO_MS} / 1000"


def or_none(query: str) -> str:
    """Distinguishes a value that does not exist yet from a cluster that is not scraped, which gives no data."""
    return f"({query}) or on (task) 0 * {by_task('tikv_pitr_protected')} + {NONE}"


def named(query: str, label: str, text: str) -> str:
    return f'label_replace({query}, "{label}", "{text}", "", "")'


PROTECTED, TASKS = of_cluster("tikv_pitr_protected"), f"max({of_cluster('tikv_pitr_tasks')})"
# Sidecars report what they have written to the archive, which may be behind the checkpoint in PD.
CHECKPOINT = f"({by_task('tikv_log_backup_store_checkpoint_ts')} > 0 or {by_task('tikv_pitr_coordinator_checkpoint_ts')} > 0)"
FINISHED = of_cluster("tikv_pitr_store_state", 'state="finished"')
# By the clock, because the reported lag stands still while a task is paused or fails.
LAG = f"({age(CHECKPOINT)} or {by_task('tikv_pitr_checkpoint_lag_seconds')}) unless on (task) {FINISHED} == 1"
LAG_LIMIT = f"2 * max({of_cluster('tikv_pitr_flush_interval_seconds')}) + 90"
FINDINGS = "max by (task, cause) (2 - " + of_cluster("tikv_pitr_protected", 'cause!="none"') + ")"
TROUBLED_STORES = of_cluster("tikv_pitr_store_state", 'state=~"loading|paused|failing|no_sidecar|not_.*"')
# An alert about missing processes may have no job.
ALERTS = 'ALERTS{alertname=~"TikvPitr.*",alertstate="firing",job=~"$job|"}'
RESTORES = " or ".join([
    of_cluster("tikv_pitr_last_verification_ts", 'kind="restore"', 'outcome="passed"'), of_cluster("tikv_pitr_last_proof_ts", 'outcome="restored"'),
])
NOT_YET = ((NONE, "not yet", ORANGE),)

FIRST_SCREEN: list[list[Stat | Chart]] = [
    [
        Stat(
            "Protected", "Whether new writes will be restorable, as in `tikv-pitr status`.",
            f"min by (task) ({PROTECTED}) or on () vector({NONE})", "none",
            texts=((1, "yes", GREEN), (0, "no", RED), (NONE, "no process responds", RED)),
        ),
        Stat("Data at risk", "The writes that you would lose if the cluster failed now.", LAG, "s", ((None, GREEN), (360, ORANGE), (600, RED))),
        Stat(
            "Restorable from", "The earliest point in time. `tikv-pitr status` lists any gaps after it.",
            or_none(f"{by_task('tikv_pitr_recoverable_from_ts')} {TSO_TO_MS}"), "dateTimeAsIso", texts=NOT_YET,
        ),
        Stat("Restorable to", "The checkpoint of the log.", or_none(f"{CHECKPOINT} {TSO_TO_MS}"), "dateTimeAsIso", texts=NOT_YET),
    ],
    [
        Stat(
            "What is wrong", "The most important finding about each task, and stores that may block its checkpoint. `tikv-pitr status` gives the action.",
            f"{FINDINGS} or max by (task, store, state) ({TROUBLED_STORES} == 1)"
            f" or on () {named(f'0 * {TASKS}', 'cause', 'nothing')}",
            "string", ((None, GREEN), (1, ORANGE), (2, RED)), legend="{{task}} {{cause}} {{store}} {{state}}",
        ),
        Stat(
            "Firing alerts", "Each alert has a runbook in docs/alerts.md. This needs the rules of alerts.yml.",
            f"max by (alertname, task, cause) ({ALERTS}) or on () {named(f'0 * {TASKS}', 'alertname', 'none')}",
            "string", ((None, GREEN), (1, RED)), legend="{{alertname}} {{task}} {{cause}}",
        ),
        Stat(
            "Last successful restore", "The time since a test restore or a real one succeeded. `serve` tests one every day.",
            or_none(age(f"max by (task) ({RESTORES})")), "s", ((None, GREEN), (2 * 86400, ORANGE)), ((NONE, "none, or the last one failed", ORANGE),),
        ),
        Stat("Time to restore", "An estimate from the last test restore.", or_none(by_task("tikv_pitr_restore_seconds")), "s", texts=NOT_YET),
    ],
    [
        Chart(
            "Checkpoint lag", "It should stay below two flush intervals and 90 s. The cluster also has to retain this much history.", "s",
            {LAG: "{{task}}", LAG_LIMIT: "limit of the alert"},
        ),
        Chart(
            "Memory in use", "What each process has reserved of its `memory-budget`.", "bytes", {of_process("tikv_log_backup_heap_memory"): "{{instance}}"},
        ),
        Stat(
            "Archive size", "The log, snapshots and indexes. It is measured once a day.",
            or_none(f"sum by (task) (max by (task, part) ({of_cluster('tikv_pitr_archive_bytes')}))"), "bytes", texts=((NONE, "not measured yet", NEUTRAL),),
        ),
    ],
]

ROWS = {
    "Archive and coordinator": [
        Chart(
            "Failing background jobs", "Consecutive failures. The log of `serve` has the cause.", "short",
            {of_cluster("tikv_pitr_upkeep_failures"): "{{task}} {{work}}", of_cluster("tikv_pitr_snapshot_failures"): "{{task}} cluster snapshot"},
        ),
        Chart("Earlier losses", "Gaps and damaged snapshots that the latest state does not need.", "short", {by_task("tikv_pitr_archive_losses"): "{{task}}"}),
        Chart(
            "Long-term states", "Snapshots that are retained without the log.", "short",
            {by_task("tikv_pitr_long_term_states"): "{{task}}", by_task("tikv_pitr_long_term_damaged_states"): "{{task}} damaged"},
        ),
        Chart("Data retained by pins", "What the last truncation would otherwise have deleted.", "bytes", {by_task("tikv_pitr_pinned_bytes"): "{{task}}"}),
        Chart(
            "Distance to garbage collection", "If it is negative, GC has removed history that the log needs. Values above a day are shown as a day.", "s",
            {f"clamp_max(min by (task) ({of_cluster('tikv_pitr_gc_margin_seconds')}), 86400)": "{{task}}"},
        ),
        Chart("Coordinators", "Exactly one process should lead.", "short", {f"sum by (job) ({of_cluster('tikv_pitr_coordinator_leads')})": "{{job}}"}),
        Chart("Running imports", "The log lacks what BR and Lightning write.", "short", {f"max({of_cluster('tikv_pitr_foreign_imports')})": "imports"}),
    ],
    "Sidecars": [
        Chart("Changes captured", "Records that each sidecar receives.", "cps", {rate(of_process("tikv_log_backup_handle_kv_batch_sum")): "{{instance}}"}),
        Chart("Upload rate", "Compressed log files and metadata.", "binBps", {rate(of_process("tikv_log_backup_upload_file_size_bytes")): "{{instance}}"}),
        Chart(
            "Time spent flushing", "Near 100 %, the storage does not keep up.", "percentunit",
            {rate(of_process("tikv_log_backup_flush_duration_sec_sum")): "{{instance}}"},
        ),
        Chart(
            "Regions", "Only `live` regions advance the checkpoint. Scans read from the store.", "short",
            {f"sum by (state) ({of_process('tikv_pitr_cdc_regions')})": "{{state}}"},
        ),
        Chart("Ended subscriptions", "Leader changes and splits are normal causes.", "cps", {rate(of_process("tikv_pitr_cdc_ends"), "kind"): "{{kind}}"}),
        Chart("Retried errors", "Failed flushes and publications.", "cps", {rate(of_process("tikv_log_backup_errors"), "type"): "{{type}}"}),
        Chart(
            "Memory budget used", "Near 100 %, changes spill to disk.", "percentunit",
            {f"{of_process('tikv_log_backup_heap_memory')} / {of_process('tikv_pitr_memory_budget_bytes')}": "{{instance}}"},
        ),
        Chart("Temporary files", "At `temp-file-quota`, regions are scanned again later.", "bytes", {of_process("tikv_pitr_temp_files_bytes"): "{{instance}}"}),
        Chart("Free disk space", "On the disk of `temp-path`.", "bytes", {of_process("tikv_pitr_temp_disk_free_bytes"): "{{instance}}"}),
    ],
    "TiKV's own log": [
        Chart(
            "Failed flushes of the stores", "The log of TiKV has the cause.", "cps",
            {rate(of_cluster("tikv_log_backup_errors", 'type="flush"'), "job"): "{{job}}"},
        ),
        Chart("Unsafe TiKV versions", "Known ways to crash a store or to write plaintext.", "short", {by_task("tikv_pitr_version_hazards"): "{{task}}"}),
    ],
    # The processes of these three rows may belong to another job than the cluster.
    "Restore workers": [
        Chart(
            "Restore throughput", "Bytes of ImportSST requests.", "binBps",
            {rate(f"tikv_import_{stage}_bytes_sum"): f"{{{{instance}}}} {stage}" for stage in ("download", "apply", "ingest")},
        ),
        Chart("Open requests", "Running and waiting requests.", "short", {"sum by (instance) (tikv_import_rpc_count)": "{{instance}}"}),
        Chart(
            "Failed requests", "Callers retry region errors.", "cps",
            {f"{rate('tikv_import_error_counter', 'error')} or on () 0 * max(tikv_import_rpc_count)": "{{error}}"},
        ),
    ],
    "Second copy": [
        Chart("Copy lag", "What the copy would lack if the archive were lost now.", "s", {"max by (copy) (tikv_pitr_copy_lag_seconds)": "{{copy}}"}),
        Chart("Failed passes", "Consecutive passes that failed or were incomplete.", "short", {"max by (copy) (tikv_pitr_copy_failures)": "{{copy}}"}),
    ],
    "Standby": [
        Chart(
            "Standby lag", "The age of its position, and the intended delay.", "s",
            {"tikv_pitr_standby_lag_seconds": "{{instance}}", "tikv_pitr_standby_delay_seconds": "{{instance}} delay"},
        ),
        Chart(
            "Problems for a promotion", "`tikv-pitr standby status` names them.", "short",
            {"tikv_pitr_standby_obstacles": "{{instance}} obstacles", "tikv_pitr_standby_diverged": "{{instance}} diverged"},
        ),
        Chart("Phase", "It should be `following`.", "short", {"tikv_pitr_standby_phase == 1": "{{instance}} {{phase}}"}),
        Chart("Time to promote", "An estimate for the end of the archive.", "s", {"tikv_pitr_standby_promotion_seconds": "{{instance}}"}),
        Chart("Last comparison", "The time since all keys were compared.", "s", {age("tikv_pitr_standby_last_comparison_ts"): "{{instance}}"}),
    ],
    "TLS": [
        Chart(
            "Certificate lifetime", "The time until it expires.", "s",
            {f"{of_process('tikv_pitr_certificate_expiry_timestamp_seconds')} - time()": "{{instance}}"},
        ),
    ],
}
