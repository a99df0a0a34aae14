//! What a reader asks of a [`Timeline`]: the time, the keys, and the risks that its user accepts.

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::ranges::RawRange;
use pitr_foundation::time::{self, Point};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::rewrite::Rewrite;
use pitr_volume::ranges::{SEPARATOR, range_of};
use serde::{Deserialize, Serialize};

use super::br::TableBase;
use super::chosen_log::ChosenLog;
use super::states::choice;
use super::{CheckedState, Consent, Timeline};

/// A point in time as it was given. The default is the latest one that can be restored.
#[derive(Clone, Debug, Default)]
pub struct When {
    /// The latest one if `None`.
    pub point: Option<Point>,
    /// For times such as `-10m`.
    pub now: Ts,
}

impl When {
    /// Exactly this one.
    pub fn at(ts: Ts) -> Self {
        When::given(Some(Point::Tso(ts)))
    }

    /// Returns the time, unless it depends on where the archive ends.
    pub fn fixed(&self) -> Option<Ts> {
        self.point.as_ref()?.resolve(self.now, None).ok()
    }

    /// A relative one counts back from the clock of this machine.
    pub fn given(point: Option<Point>) -> Self {
        When {
            point,
            now: time::local_now(),
        }
    }
}

/// How the point in time was given. A relative one resolves to another time when the command is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestedTime {
    /// A TSO, or a date and a time.
    Absolute,
    /// The end of the archive.
    Latest,
    /// That many milliseconds before the command.
    AgoMs(u64),
}

impl RequestedTime {
    /// The form of `--at`.
    pub fn of(point: Option<&Point>) -> Self {
        match point {
            Some(Point::Tso(_) | Point::Instant(_)) => Self::Absolute,
            Some(Point::Ago(span)) => Self::AgoMs(span.as_millis().try_into().unwrap_or(u64::MAX)),
            Some(Point::Latest) | None => Self::Latest,
        }
    }
}

/// The keys that are read.
#[derive(Clone, Debug, Default)]
pub enum KeySelection {
    /// All that the log covers.
    #[default]
    Logged,
    /// These, which the log has to cover.
    Ranges(Vec<RawRange>),
    /// One JuiceFS volume, which may get another name.
    Volume(VolumeRename),
}

impl KeySelection {
    /// These ranges, or all keys of the log if there are none.
    pub fn of(ranges: Vec<RawRange>) -> Self {
        if ranges.is_empty() {
            KeySelection::Logged
        } else {
            KeySelection::Ranges(ranges)
        }
    }

    /// One key.
    pub fn key(key: &[u8]) -> Self {
        KeySelection::Ranges(vec![pitr_foundation::ranges::of_key(key)])
    }
}

/// Which volume is restored, and its name in the target. Names are paths in metadata URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRename {
    /// The volume in the archive.
    pub from: String,
    /// The volume in the target.
    pub to: String,
}

impl VolumeRename {
    /// Its keys in the archive.
    pub fn source(&self) -> RawRange {
        range_of(&self.from)
    }

    /// Its keys in the target.
    pub fn target(&self) -> RawRange {
        range_of(&self.to)
    }

    /// From one to the other.
    pub fn rewrite(&self) -> Rewrite {
        let prefix = |name: &str| [name.as_bytes(), &[SEPARATOR]].concat();
        Rewrite::prefix(prefix(&self.from), prefix(&self.to))
    }
}

/// What provides the data that is older than the log which is read.
#[derive(Clone, Default)]
pub enum Begin {
    /// The newest usable snapshot in the archive, or nothing if the log has everything.
    #[default]
    Newest,
    /// The snapshot of this time in the archive, as long as it has all of its files; else [`Begin::Newest`].
    Preferred(Ts),
    /// The long-term state of the requested time.
    LongTerm,
    /// This snapshot.
    Given(Box<Base>),
    /// A backup of tables. Keys other than the rows that it covers are refused.
    Tables(TableBase),
    /// Nothing, although the archive may not prove that there was nothing before.
    LogOnly,
    /// What the reader already has of this time: only later changes are read.
    After(Ts),
}

impl Begin {
    /// What `--snapshot` and `--log-only` ask for.
    pub fn of(base: Option<Base>, log_only: bool) -> Self {
        match base {
            Some(base) => Begin::Given(Box::new(base)),
            None if log_only => Begin::LogOnly,
            None => Begin::Newest,
        }
    }
}

/// How a state is put together, and which risks are accepted. The default accepts none.
#[derive(Clone, Default)]
pub struct Policy {
    /// What it begins with.
    pub begin: Begin,
    /// Read although changes are missing from the archive.
    pub accept_gaps: bool,
    /// Read although the files of a destroyed JuiceFS volume come back among those of its successor.
    pub accept_destroyed: bool,
    /// Succeed although the data is unproven. See [`Trust`](crate::Trust).
    pub accept_doubts: bool,
    /// The reader cannot mix up the files of two JuiceFS volumes, so a replaced one is not refused. This accepts no loss.
    pub ignores_volumes: bool,
    /// Why the given snapshot may have another history than the log, if the user has accepted that.
    pub snapshot_doubt: Option<String>,
}

impl Policy {
    /// The risks that its user has accepted.
    pub fn consent(&self) -> Consent {
        Consent {
            gaps: self.accept_gaps,
            range_deletes: self.accept_destroyed,
            doubts: self.accept_doubts,
        }
    }

    /// Whether a JuiceFS volume that was destroyed and formatted again is refused.
    pub fn checks_volumes(&self) -> bool {
        !self.accept_destroyed && !self.ignores_volumes
    }
}

/// A timeline with the arguments of [`Timeline::at`].
#[derive(Clone)]
pub struct LogSource {
    /// The archive.
    pub timeline: Timeline,
    /// The point in time.
    pub when: When,
    /// The keys.
    pub keys: KeySelection,
    /// The accepted risks.
    pub policy: Policy,
}

impl LogSource {
    /// Everything in the archive, up to its end.
    pub fn whole(timeline: Timeline) -> Self {
        LogSource::at(timeline, When::default())
    }

    /// All keys at a point in time.
    pub fn at(timeline: Timeline, when: When) -> Self {
        LogSource {
            timeline,
            when,
            keys: KeySelection::Logged,
            policy: Policy::default(),
        }
    }

    /// See [`Timeline::at`].
    pub async fn open(&self) -> Result<CheckedState, Failure> {
        Box::pin(self.choose().await?.check()).await
    }

    /// Like [`LogSource::open`], but reads only the metadata of the selected keys if the index allows that.
    pub async fn open_by_keys(&self) -> Result<CheckedState, Failure> {
        let mut chosen = self.choose().await?;
        chosen.plan_by_keys(u64::MAX).await;
        Box::pin(chosen.check()).await
    }

    /// The first half of [`LogSource::open`], which reads no metadata of the log.
    pub async fn choose(&self) -> Result<ChosenLog, Failure> {
        // Every reader contains this future, and an unoptimized build has several copies of it on the stack.
        Box::pin(ChosenLog::of(self)).await
    }

    /// The same request with another beginning.
    pub fn with_begin(&self, begin: Begin) -> Self {
        let mut source = self.clone();
        source.policy.begin = begin;
        source
    }

    /// The request for the long-term state of its time, if that may stand in for the log.
    pub(super) fn as_long_term(&self) -> Option<Self> {
        let archive = self.timeline.archive();
        let at = self
            .when
            .fixed()
            .filter(|at| *at >= archive.info.log_min())?;
        let is_snapshot = archive.catalog().snapshots.iter().any(|it| it.at == at);
        let is_free = match self.policy.begin {
            // Workers and resumed restores name the state by its time. Proofs name a snapshot, for which nothing else may stand in.
            Begin::Preferred(preferred) => preferred == at && !is_snapshot,
            ref other => matches!(other, Begin::Newest),
        };
        is_free.then(|| self.with_begin(Begin::LongTerm))
    }

    /// Whether its time is that of a long-term state before the log. Fails for a time between such states. A time of the log takes no
    /// request.
    pub async fn is_before_log(&self) -> Result<bool, Failure> {
        let is_free = matches!(self.policy.begin, Begin::Newest | Begin::Preferred(_));
        Ok(is_free
            && choice::before_log(&self.timeline, &self.when)
                .await?
                .is_some())
    }

    /// After `failed` could not be read: the same state from other objects, if its snapshot was damaged and the archive has another
    /// complete way there. Returns `failure` otherwise.
    pub async fn reopen(
        &self,
        failed: CheckedState,
        failure: Failure,
    ) -> Result<CheckedState, Failure> {
        if !failed.found_damaged_snapshot() || matches!(self.policy.begin, Begin::Given(_)) {
            return Err(failure);
        }
        let policy = Policy {
            accept_destroyed: self.policy.accept_destroyed,
            accept_doubts: self.policy.accept_doubts,
            ignores_volumes: self.policy.ignores_volumes,
            ..Policy::default()
        };
        let (when, predecessor) = (When::at(failed.restored), failed.into_predecessor());
        match self.timeline.at(&when, &self.keys, &policy).await {
            Ok(state) if !state.is_snapshot_in_doubt() => Ok(state.after(predecessor)),
            _ => Err(failure),
        }
    }
}
