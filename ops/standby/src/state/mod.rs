//! What a standby stores in its own PD, as one JSON document.

mod data;
mod role;
mod stored;

use std::collections::BTreeMap;

use pitr_archive::PlanError;
use pitr_archive::lineage::{History, Lineage, evidence};
use pitr_catalog::Timeline;
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use serde::{Deserialize, Serialize};

pub use self::data::{Cause, Content, Cursor, Data, Doubt, Position, Step, StepKind, Unproven};
pub use self::role::{Promotion, Request, Role, SourceProof};
use crate::cluster::StandbyCluster;

/// The key of the document.
pub const KEY: &str = "/tikv-pitr/v1/standby/state";

/// See [`State::volumes`].
pub type Volumes = BTreeMap<String, Option<String>>;

/// `role` and `data` decide what may happen next. The other fields are settings and observations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Who may use the cluster.
    pub role: Role,
    /// What the cluster contains.
    pub data: Data,
    /// The URL from which the archive was last read, without credentials.
    pub archive: String,
    /// Which log it is. A copy of the archive has the same.
    pub log: LogIdentity,
    /// How far the standby stays behind on purpose.
    pub delay_ms: u64,
    /// Why the follower does not advance.
    pub problem: Option<String>,
    /// The newest point in time in the archive.
    pub archive_end: Option<u64>,
    /// By how much that was ahead of the follower's machine, if it was ahead of the standby's PD.
    pub source_clock_offset_ms: Option<i64>,
    /// The paths of the JuiceFS volumes, with their IDs if known.
    pub volumes: Volumes,
    /// By store: the start of its process, and the write requests of clients that it has counted since.
    pub client_writes: BTreeMap<u64, (u64, u64)>,
    /// The range deletes among those requests.
    #[serde(default)]
    pub range_deletes: BTreeMap<u64, u64>,
    /// Why these counters could not be read at the last attempt.
    pub unmonitored: Option<String>,
    /// Up to this time, a client may have gone unnoticed because of a store's restart or an upgrade. A comparison has to follow.
    #[serde(rename = "restarted")]
    pub unwatched_until: Option<u64>,
    /// The comparison in progress.
    pub comparing: Option<Cursor>,
    /// The last complete one. A load and a reload count as one.
    pub compared: Option<Compared>,
    /// The number of reloads.
    pub reloads: u64,
    /// The reason for the last one.
    pub last_reload: Option<String>,
    /// The time that is pinned in the archive.
    pub pinned: Option<u64>,
    /// An archive that it has followed before, and in which it has left a pin.
    pub pinned_elsewhere: Option<String>,
    /// Milliseconds of the log that recent steps have covered, and those that they took.
    pub speed: (u64, u64),
    /// How long the last search for the transactions of clients took.
    #[serde(default)]
    pub check_ms: u64,
}

/// What distinguishes a log from others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogIdentity {
    /// The source.
    pub cluster_id: u64,
    /// The start of the log.
    pub start: u64,
    /// Its keys.
    pub ranges: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A complete pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    /// When it ended, by the standby's clock.
    pub ended: u64,
    /// Its keys.
    pub keys: u64,
    /// Those that differed, and were not corrected.
    pub differences: u64,
    /// See [`Cursor::busy_ms`].
    pub busy_ms: u64,
}

impl LogIdentity {
    /// That of an archive.
    pub fn of(timeline: &Timeline) -> Result<Self, Failure> {
        let info = timeline.info();
        let Some(meta) = &info.backup_meta else {
            return Err(plan_failure(PlanError::NoBackupMeta {
                uri: info.uri.clone(),
            }));
        };
        let ranges = timeline.ranges().iter();
        Ok(LogIdentity {
            cluster_id: meta.cluster_id,
            start: meta.start_ts.get(),
            ranges: ranges
                .map(|(start, end)| (start.to_vec(), end.to_vec()))
                .collect(),
        })
    }

    /// The keys of the log.
    pub fn keys(&self) -> Vec<RawRange> {
        self.ranges
            .iter()
            .map(|(start, end)| (start.clone().into(), end.clone().into()))
            .collect()
    }
}

impl State {
    /// Reads the state; `None` if the cluster has never been a standby.
    pub async fn read(cluster: &dyn StandbyCluster) -> Result<Option<Self>, Failure> {
        let Some(stored) = cluster.read_state().await? else {
            return Ok(None);
        };
        let unreadable = || {
            Failure::new(
                Code::OtherStandby,
                "the state of the standby is damaged, or was written by a newer version",
            )
            .at(KEY)
            .action("use the version of tikv-pitr that ran `standby follow`")
        };
        stored::decode(&stored, cluster.now().await?)
            .map(Some)
            .ok_or_else(unreadable)
    }

    /// Reads the state of a cluster that has to be a standby.
    pub async fn require(cluster: &dyn StandbyCluster) -> Result<Self, Failure> {
        let missing = || {
            Failure::new(Code::NotAStandby, "the cluster is not a standby").at(cluster.address())
        };
        State::read(cluster).await?.ok_or_else(missing)
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, Failure> {
        stored::encode(self).map_err(Failure::internal)
    }

    /// Returns the time of the source that the standby has reached.
    pub fn at(&self) -> Option<Ts> {
        self.data.position().map(|position| position.at)
    }

    /// Compares the position with an archive. Fails if that has another log.
    pub(crate) async fn lineage(&self, timeline: &Timeline) -> Result<Lineage, Failure> {
        self.lineage_of(self.data.position(), timeline).await
    }

    pub(crate) async fn lineage_of(
        &self,
        position: Option<&Position>,
        timeline: &Timeline,
    ) -> Result<Lineage, Failure> {
        let recorded = position.and_then(|position| position.history.as_deref().cloned());
        let mut own =
            recorded.unwrap_or_else(|| History::of_log(self.log.cluster_id, Some(self.log.start)));
        let log_end = std::mem::replace(
            &mut own.end,
            position.map_or(0, |position| position.at.get()),
        );
        own.take_overs = position.map(|position| position.take_overs);
        if LogIdentity::of(timeline)?.ranges == self.log.ranges {
            match evidence::compare_recorded(&own, timeline.archive()).await? {
                Lineage::Other => {}
                // The position is a snapshot that the log had not reached, so no flush is a witness of its newest data.
                found
                    if found.is_one_history()
                        && own.last_snapshot.is_some()
                        && log_end < own.end =>
                {
                    own.end = log_end;
                    return Ok(evidence::compare_recorded(&own, timeline.archive()).await?);
                }
                found => return Ok(found),
            }
        }
        let what = format!(
            "the standby follows another log: that of cluster {} in {}",
            self.log.cluster_id, self.archive
        );
        Err(Failure::new(Code::OtherStandby, what).at(&timeline.info().uri))
    }

    /// Estimates the time of the source from that of the standby's PD, which stands still after it was raised, and that of this machine.
    pub(crate) fn source_time(&self, now: Ts, wall_clock: Ts) -> Ts {
        let by_offset = self.source_clock_offset_ms.map_or(0, |offset| {
            wall_clock.physical_ms().saturating_add_signed(offset)
        });
        now.max(Ts::compose(by_offset, 0))
    }
}

/// Stores a timestamp as its number.
mod tso {
    use pitr_format::Ts;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(ts: &Ts, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(ts.get())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ts, D::Error> {
        u64::deserialize(deserializer).map(Ts::new)
    }
}
