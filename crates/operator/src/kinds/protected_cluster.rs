//! `ProtectedCluster`: one object protects a cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use pitr_operations::time::{Schedule, ScheduleError};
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
        .message("give either snapshotInterval or snapshotSchedule"),
    validation = Rule::new("!has(self.timeZone) || has(self.snapshotSchedule)").message("timeZone is that of snapshotSchedule")
)]
pub struct ProtectedClusterSpec {
    /// The cluster.
    pub cluster: ClusterAddress,
    /// Name of the StorageLocation that gets the archive. Each cluster needs one of its own.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(
        validation = Rule::new("self == oldSelf")
            .message("an archive cannot move: delete this object, which keeps the archive, and create one with another storage")
    )]
    pub storage: String,
    /// For how long you can go back, such as `7d`. Older snapshots and logs are removed once a day. Default: nothing is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}[hdw]$"))]
    pub retention: Option<String>,
    /// Age at which the newest snapshot is followed by another one. A restore reads a snapshot and the log since then, so frequent
    /// ones make it faster. Default: `1d`, if there is no `snapshotSchedule`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}[mhdw]$"))]
    pub snapshot_interval: Option<String>,
    /// When snapshots are taken, as a CronJob writes it: `0 3 * * *`. A time that was missed is made up for once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 100), regex(pattern = r"^(\S+ +){4}\S+$"))]
    pub snapshot_schedule: Option<String>,
    /// Time zone of `snapshotSchedule`, such as `Europe/Berlin`. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_+/-]{1,64}$"))]
    pub time_zone: Option<String>,
    /// Makes a new snapshot out of the archive, without reading the cluster, once the log since the newest one has this share of its size,
    /// such as `50%`. With it, a long `snapshotInterval` is enough. Only where sidecars write the log. Default: none is made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,2}%$"))]
    pub base_make_after: Option<String>,
    /// Sorts the log in the background, so that restores read a long history faster. It takes up to twice the room then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sort_log: bool,
    /// How often a random moment is restored into a temporary directory and compared, such as `1d`. Default: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}[mhdw]$"))]
    pub verification_interval: Option<String>,
    /// Longest time between two flushes of the log, which is what you can lose with the cluster. Only where sidecars write the log:
    /// for TiKV it is its own setting `log-backup.max-flush-interval`. Default: `3m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}[smh]$"))]
    pub flush_interval: Option<String>,
    /// Stops logging for a while. PD keeps the history that the log still needs for a day.
    #[serde(default)]
    pub paused: bool,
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
        self.snapshot_interval.as_deref().or(default)
    }

    /// When snapshots are taken, if there is a schedule.
    pub fn schedule(&self) -> Option<Result<Schedule, ScheduleError>> {
        let schedule = self.snapshot_schedule.as_ref()?;
        let zone = self.time_zone.as_deref().unwrap_or_default();
        Some(format!("{schedule} {zone}").parse())
    }
}

/// Who writes the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LogWriter {
    /// Every TiKV writes its own (`log-backup.enable = true`, its default).
    TiKV,
    /// One process of ours for each TiKV.
    Sidecars,
}

/// How the cluster is protected.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProtectedClusterStatus {
    /// `Protected`: what is written now is logged. `Recoverable`: there is a moment that can be restored.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// Which moments can be restored; absent if there is none yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recoverable: Option<Recoverable>,
    /// How far the archive is behind the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<String>,
    /// When the newest snapshot was taken with which a restore can begin (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_snapshot: Option<String>,
    /// When the next snapshot is taken by `snapshotSchedule` (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_snapshot: Option<String>,
    /// About how long a restore to the present takes, as fast as the last verification was. Absent before the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_restore_time: Option<String>,
    /// When the archive was verified last, and the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_verification: Option<String>,
    /// Who writes the log: TiKV where its log backup is enabled, sidecars where it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_by: Option<LogWriter>,
    /// Name of the log in PD, for `tikv-pitr` commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Changes when the log has to be started again, because the Secret of the storage has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_with: Option<String>,
    /// What is wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
