//! `ProtectedCluster`: one object protects a cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use pitr_notation::time::{Schedule, ScheduleError, parse_duration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ClusterAddress, Recoverable};

/// A TiKV cluster whose changes are logged, so that it can be restored to any second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "ProtectedCluster",
    doc = "A TiKV cluster whose changes are logged, so that it can be restored to any second.",
    namespaced,
    status = "ProtectedClusterStatus",
    derive = "PartialEq",
    category = "tikv-pitr",
    printcolumn(
        name = "Protected",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Protected")].status"#
    ),
    printcolumn(
        name = "Restorable from",
        type_ = "string",
        json_path = ".status.recoverable.from"
    ),
    printcolumn(name = "To", type_ = "string", json_path = ".status.recoverable.to"),
    printcolumn(name = "Lag", type_ = "string", json_path = ".status.lag"),
    printcolumn(
        name = "Copy lag",
        type_ = "string",
        json_path = ".status.copyLag",
        priority = 1
    ),
    printcolumn(
        name = "Last snapshot",
        type_ = "string",
        json_path = ".status.lastSnapshot",
        priority = 1
    ),
    printcolumn(
        name = "Restore takes",
        type_ = "string",
        json_path = ".status.estimatedRestoreTime",
        priority = 1
    ),
    printcolumn(
        name = "Last verification",
        type_ = "string",
        json_path = ".status.lastVerification",
        priority = 1
    ),
    printcolumn(name = "Problem", type_ = "string", json_path = ".status.problem")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.snapshotInterval) || !has(self.snapshotSchedule)")
        .message("specify at most one of snapshotInterval and snapshotSchedule"),
    validation = Rule::new("!has(self.certAllowedCN) || has(self.cluster.tlsSecret)").message("certAllowedCN requires cluster.tlsSecret"),
    validation = Rule::new("!has(self.timeZone) || has(self.snapshotSchedule)").message("timeZone requires snapshotSchedule"),
    validation = Rule::new("has(self.retention) || !(has(self.keepWeekly) || has(self.keepMonthly) || has(self.keepYearly) || has(self.keepTimezone))")
        .message("keepWeekly, keepMonthly, keepYearly and keepTimezone require retention")
)]
pub struct ProtectedClusterSpec {
    /// The cluster to protect.
    pub cluster: ClusterAddress,
    /// Name of the StorageLocation for the archive. Each cluster needs its own.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(
        validation = Rule::new("self == oldSelf")
            .message("storage is immutable: delete this object, which retains the archive, and create a new one with \
             another storage")
    )]
    pub storage: String,
    /// With `cluster.tlsSecret`: the common names of the clients that the pods admit, like `cert-allowed-cn` of TiKV. Include the name in that
    /// Secret, and that of Prometheus. Default: every certificate of the CA.
    #[serde(
        default,
        rename = "certAllowedCN",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(
        length(max = 64),
        inner(length(min = 1, max = 256), regex(pattern = r"^[^$]+$"))
    )]
    pub cert_allowed_cn: Vec<String>,
    /// The retention period, such as `7d`. Snapshots and log files outside it are deleted automatically. Default: nothing is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}([hdwyHDWMY]|mo)$"))]
    pub retention: Option<String>,
    /// How many weeks before `retention` have a long-term state: a snapshot of their last second, without the log. The archive stores the
    /// number, so removing or lowering it has no effect; only `tikv-pitr log truncate --shorten-policy` lowers it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 9999), extend("format" = "int32"))]
    pub keep_weekly: Option<u32>,
    /// Like `keepWeekly`, for calendar months.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 9999), extend("format" = "int32"))]
    pub keep_monthly: Option<u32>,
    /// Like `keepWeekly`, for calendar years.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 9999), extend("format" = "int32"))]
    pub keep_yearly: Option<u32>,
    /// Time zone in which these weeks, months and years end, such as `Europe/Berlin`. Default: the zone that the archive has stored,
    /// initially UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_+/-]{1,64}$"))]
    pub keep_timezone: Option<String>,
    /// Interval between snapshots. A restore reads one snapshot and the log after it, so frequent snapshots make restores faster. Default:
    /// `1d`, unless `snapshotSchedule` is set. `auto` suits large clusters: it takes one when the log has reached a fifth of the data, at most
    /// daily and at least weekly, and checks a share of the keys each day. With a shorter `retention`, it takes one in each period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(auto|[1-9][0-9]{0,4}([mhdwHDW]|min|mo))$"))]
    pub snapshot_interval: Option<String>,
    /// Limit on the bytes that each store writes per second for a snapshot, such as `64MiB`. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}[KMG]iB$"))]
    pub snapshot_rate_limit: Option<String>,
    /// The number of additional pods, with one processor each, that share the summaries, audits and checks. `tikv-pitr check` reports how many
    /// processors are needed. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 256), extend("format" = "int32"))]
    pub job_workers: Option<u32>,
    /// Snapshot schedule in CronJob format, such as `0 3 * * *`. After missed runs, one snapshot is taken to catch up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 100), regex(pattern = r"^(\S+ +){4}\S+$"))]
    pub snapshot_schedule: Option<String>,
    /// Time zone of `snapshotSchedule`, such as `Europe/Berlin`. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_+/-]{1,64}$"))]
    pub time_zone: Option<String>,
    /// Creates a snapshot from the archive, without reading the cluster, when the log since the latest snapshot reaches this percentage of
    /// that snapshot's size, such as `50%`. This allows a long `snapshotInterval`. Applies only if sidecars write the log. Default:
    /// disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,2}%$"))]
    pub base_make_after: Option<String>,
    /// For TiDB: the URL below which `br backup full` writes its folders. The log that BR needs for a retained time is never deleted. It is
    /// read with the credentials of the storage location.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub br_backups: Option<String>,
    /// Sorts the log in the background, so that restores read a long history faster. The log then needs up to twice the storage space.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sort_log: bool,
    /// Starts the log although it can crash this TiKV version, or TiKV ignores its key. It does not permit an unsafe pause or stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unsafe_version: bool,
    /// Starts an archive without a master key or server-side encryption although the stores encrypt at rest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plaintext: bool,
    /// Interval between test restores, such as `1d`. Each restores a random point in time into a temporary directory and verifies it.
    /// Default: `1d`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}([mhdwHDW]|min|mo)$"))]
    pub verification_interval: Option<String>,
    /// Maximum time between log flushes, which determines how much recent data is lost if the cluster is lost. Applies only if sidecars
    /// write the log; TiKV uses its own setting `log-backup.max-flush-interval`. Default: `serve` requests flushes as often as every 5 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}([smhSH]|min)$"))]
    pub flush_interval: Option<String>,
    /// Maintains a second copy of the archive. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<SecondCopy>,
    /// Pauses the log. PD retains the history that the log needs for one day.
    #[serde(default)]
    pub paused: bool,
}

/// A second copy of an archive. To restore from it, name its StorageLocation in a Restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecondCopy {
    /// Name of the StorageLocation for the copy. Its status shows what the copy can restore. Without `credentials` of its own, it is
    /// reached with those of the archive.
    #[schemars(length(min = 1, max = 253))]
    pub storage: String,
    /// The retention period of the copy, such as `30d`. Default: nothing is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}([hdwyHDWMY]|mo)$"))]
    pub retention: Option<String>,
    /// Limit on the bytes that are copied per second, such as `50MiB`. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}[KMG]iB$"))]
    pub rate_limit: Option<String>,
}

/// Age of the newest snapshot without a wish.
const SNAPSHOT_INTERVAL: &str = "1d";

impl ProtectedClusterSpec {
    /// Age at which the newest snapshot is followed by another one; `None` if there is a schedule instead.
    pub fn snapshot_interval(&self) -> Option<&str> {
        let default = self
            .snapshot_schedule
            .is_none()
            .then_some(SNAPSHOT_INTERVAL);
        // `serve` does not know the period, because a CronJob applies it.
        let is_short = |period: &&str| {
            parse_duration(period).is_ok_and(|period| period.as_secs() < 7 * 24 * 3600)
        };
        match self.snapshot_interval.as_deref() {
            Some("auto") => self.retention.as_deref().filter(is_short).or(Some("auto")),
            other => other.or(default),
        }
    }

    /// When snapshots are taken, if there is a schedule.
    pub fn schedule(&self) -> Option<Result<Schedule, ScheduleError>> {
        let schedule = self.snapshot_schedule.as_ref()?;
        let zone = self.time_zone.as_deref().unwrap_or_default();
        Some(format!("{schedule} {zone}").parse())
    }
}

/// The component that writes the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LogWriter {
    /// Each TiKV writes its own log (`log-backup.enable = true`, the default).
    TiKV,
    /// One tikv-pitr process per TiKV writes the log.
    Sidecars,
}

/// The observed state of the cluster's protection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProtectedClusterStatus {
    /// `Protected`: new writes are being logged. `Recoverable`: at least one point in time can be restored.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The recovery window. Absent if nothing can be restored yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recoverable: Option<Recoverable>,
    /// How far the archive is behind the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<String>,
    /// How far the second copy is behind, according to its StorageLocation. Absent until it can restore a point in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_lag: Option<String>,
    /// Time of the latest snapshot that a restore can start from (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_snapshot: Option<String>,
    /// Time of the next snapshot according to `snapshotSchedule` (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_snapshot: Option<String>,
    /// Estimated duration of a restore to the latest point in time, based on the last verification. Absent before the first verification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_restore_time: Option<String>,
    /// Time and result of the last verification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_verification: Option<String>,
    /// The component that writes the log: TiKV if its log backup is enabled, otherwise sidecars.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_by: Option<LogWriter>,
    /// Name of the log backup task in PD, for the `--task-name` flag of tikv-pitr.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Changes when the storage's Secret changes, which requires the log to be started again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_with: Option<String>,
    /// The current problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The suggested fix for the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
