//! What a standby stores in its own PD, as one JSON document. Times are TSOs of the source unless stated otherwise.

use std::collections::BTreeMap;

use pitr_archive::PlanError;
use pitr_archive::lineage::{self, History, Lineage, evidence};
use pitr_format::Ts;
use pitr_operations::cluster::Cluster;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::foundation::failures::plan_failure;
use pitr_operations::ranges::{self, RawRange};
use pitr_operations::timeline::Timeline;
use serde::{Deserialize, Serialize};

/// The key of the document.
pub const KEY: &str = "/tikv-pitr/v1/standby/state";
const VERSION: u32 = 1;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    version: u32,
    /// The URL from which the archive was last read, without credentials.
    pub archive: String,
    /// Which log it is. A copy of the archive has the same.
    pub log: LogIdentity,
    /// The history that the position and the open step belong to. Version `f2dccb1b` did not store it.
    pub history: Option<History>,
    /// How far the standby stays behind on purpose.
    pub delay_ms: u64,
    /// Where it is consistent; `None` until the first load is complete.
    pub position: Option<Position>,
    /// The step that may be partly written.
    pub step: Option<Step>,
    /// Why the position is, or may be, wrong. Only a reload continues from here.
    pub stale: Option<Stale>,
    /// How a client was noticed. Nothing is written until `standby reload`.
    pub client: Option<String>,
    /// How the standby differs from the archive.
    pub difference: Option<String>,
    /// Why the follower does not advance.
    pub problem: Option<String>,
    /// The newest point in time in the archive.
    pub archive_end: Option<u64>,
    /// The paths of the JuiceFS volumes, with their IDs if known.
    pub volumes: BTreeMap<String, Option<String>>,
    /// By store: the start of its process, and the write requests of clients that it has counted since.
    pub client_writes: BTreeMap<u64, (u64, u64)>,
    /// Why clients could not be checked for at the last attempt.
    pub unmonitored: Option<String>,
    /// When a store was found to have restarted, by the standby's clock. It has forgotten its last requests, so a comparison has to follow.
    pub restarted: Option<u64>,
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
    /// Set once a promotion has begun. No follower writes after that.
    pub promotion: Option<Promotion>,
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

/// A point in time at which the standby equals the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The point in time.
    pub at: u64,
    /// The snapshot with which the data begins; 0 for the log alone. It contains every earlier change that bypassed the log.
    pub since: u64,
    /// See [`take_overs`].
    pub take_overs: u64,
    /// The end of the last interval that was applied without a proof of completeness, and why it has none.
    pub unproven: Option<(u64, String)>,
}

/// A step that has begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// What it does.
    pub kind: StepKind,
    /// The position that it leads to. None of its records is newer.
    pub to: u64,
    /// See [`take_overs`].
    pub take_overs: u64,
}

/// See [`Step`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// The first restore.
    Load,
    /// The changes after the position.
    Changes,
    /// The correction of every key that differs.
    Reload {
        /// Why it is needed.
        reason: String,
        /// The snapshot that it reads.
        since: u64,
        /// How far it has come.
        cursor: Cursor,
    },
}

/// The progress of a pass over all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The first key that is left.
    pub next_key: Vec<u8>,
    /// The keys that were compared.
    pub keys: u64,
    /// Those that differed.
    pub differences: u64,
    /// The time that this took, without pauses.
    pub busy_ms: u64,
    /// The first position that was read.
    pub began_at: u64,
    /// The oldest snapshot that was read.
    pub since: Option<u64>,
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

/// See [`State::stale`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stale {
    /// What has happened.
    pub reason: String,
    /// The reload has to go to a later time than this.
    pub after: u64,
}

/// See [`State::promotion`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The point in time that clients get.
    pub at: u64,
    /// Newer versions are hidden by corrections, so steps of the log would no longer show.
    pub is_rewound: bool,
    /// Why the data may be wrong.
    pub doubts: Vec<String>,
    /// Why nothing proves that the log was complete.
    pub unproven: Option<String>,
    /// A planned switch has found that the source wrote nothing from `at` back to this.
    pub source_idle_since: Option<u64>,
    /// Clients may use the cluster.
    pub is_finished: bool,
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

/// See [`lineage::take_overs`]. Version `f2dccb1b` requires this number in the state.
pub fn take_overs(timeline: &Timeline) -> u64 {
    lineage::take_overs(timeline.archive())
}

impl State {
    /// An empty standby of this archive.
    pub fn new(timeline: &Timeline) -> Result<Self, Failure> {
        Ok(State {
            version: VERSION,
            archive: timeline.info().uri.clone(),
            log: LogIdentity::of(timeline)?,
            ..State::default()
        })
    }

    /// Reads the state; `None` if the cluster has never been a standby.
    pub async fn read(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let Some(found) = cluster.etcd.get(KEY.as_bytes()).await? else {
            return Ok(None);
        };
        match serde_json::from_slice::<State>(&found.value) {
            Ok(state) if state.version == VERSION => Ok(Some(state)),
            _ => Err(Failure::new(
                Code::OtherStandby,
                "the state of the standby is damaged, or was written by a newer version",
            )
            .at(KEY)
            .action("use the version of tikv-pitr that ran `standby follow`")),
        }
    }

    /// Reads the state of a cluster that has to be a standby.
    pub async fn require(cluster: &Cluster) -> Result<Self, Failure> {
        let missing = || {
            Failure::new(Code::NotAStandby, "the cluster is not a standby")
                .at(cluster.pd.urls().join(","))
        };
        State::read(cluster).await?.ok_or_else(missing)
    }

    /// Compares what the standby has written with an archive. Fails if that has another log.
    pub async fn lineage(&self, timeline: &Timeline) -> Result<Lineage, Failure> {
        let mut own = self
            .history
            .clone()
            .unwrap_or_else(|| History::of_log(self.log.cluster_id, Some(self.log.start)));
        own.end = self.written_until().get();
        let of_step = self.step.as_ref().map(|step| step.take_overs);
        own.take_overs = of_step.or(self.position.as_ref().map(|position| position.take_overs));
        if LogIdentity::of(timeline)?.ranges == self.log.ranges {
            match evidence::compare_recorded(&own, timeline.archive()).await? {
                Lineage::Other => {}
                found => return Ok(found),
            }
        }
        let what = format!(
            "the standby follows another log: that of cluster {} in {}",
            self.log.cluster_id, self.archive
        );
        Err(Failure::new(Code::OtherStandby, what).at(&timeline.info().uri))
    }

    /// The position as a time.
    pub fn at(&self) -> Option<Ts> {
        self.position.as_ref().map(|position| Ts::new(position.at))
    }

    /// Why nothing proves that the log up to the position was complete.
    pub fn unproven(&self) -> Option<String> {
        Some(self.position.as_ref()?.unproven.clone()?.1)
    }

    /// Why the standby may not equal the source at its position.
    pub fn doubts(&self) -> Vec<String> {
        let stale = self.stale.as_ref().map(|stale| stale.reason.clone());
        [self.client.clone(), self.difference.clone(), stale]
            .into_iter()
            .flatten()
            .collect()
    }

    /// What its user has to know, although nothing is known to be wrong.
    pub fn warnings(&self) -> Vec<String> {
        let keys = self.log.keys();
        let is_part = !keys.iter().any(ranges::is_everything);
        let warnings = [
            is_part.then(|| format!("the log covers only {}; the standby lacks all other keys of the source", ranges::show_all_as_text(&keys))),
            self.unmonitored.as_ref().map(|why| format!("only a comparison would notice a client, because {why}")),
            self.restarted.map(|_| "a store has restarted since the last comparison, so a client that wrote shortly before that was not noticed".to_owned()),
            self.pinned_elsewhere.as_ref().map(|url| format!("a pin of the standby was left in {url}, and blocks its retention until it is released")),
        ];
        warnings.into_iter().flatten().collect()
    }

    /// No record that a follower has written is newer than this.
    pub fn written_until(&self) -> Ts {
        let open = self.step.as_ref().map(|step| Ts::new(step.to));
        self.at().max(open).unwrap_or_default()
    }

    /// Records that only a reload to a later time than `after` may continue.
    pub fn mark_stale(&mut self, reason: String, after: Ts) {
        let stale = self.stale.get_or_insert(Stale { reason, after: 0 });
        stale.after = stale.after.max(after.get());
    }

    /// Ends a step of the log.
    pub fn finish_changes(&mut self, to: Ts, unproven: Option<String>) {
        if let Some(position) = &mut self.position {
            position.at = to.get();
            position.unproven = unproven
                .map(|why| (to.get(), why))
                .or(position.unproven.take());
        }
        (self.step, self.problem) = (None, None);
    }

    /// Ends a load or a reload.
    pub fn finish_load(&mut self, position: Position, compared: Compared) {
        if let Some(Step {
            kind: StepKind::Reload { reason, .. },
            ..
        }) = self.step.take()
        {
            (self.reloads, self.last_reload) = (self.reloads + 1, Some(reason));
        }
        self.restarted.take_if(|at| *at <= position.at);
        self.stale.take_if(|stale| stale.after < position.at);
        (self.position, self.compared) = (Some(position), Some(compared));
        (self.difference, self.problem, self.comparing) = (None, None, None);
    }
}
