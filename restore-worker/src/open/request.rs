//! The time and the keys that a reader asks for, and the risks that it accepts.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_archive::Archive;
use pitr_archive::states::{self, State as LongTermState};
use pitr_archive::verdict::Grade;
use pitr_format::{RawRange, Ts};

use super::error::OpenError;
use crate::base::Base;
use crate::sst::Tables;

/// The arguments of [`open`](crate::open::open).
#[derive(Clone)]
pub struct Request {
    /// The point in time.
    pub time: Time,
    /// The keys, which the log must cover. `None` selects all keys of the log.
    pub keys: Option<Vec<RawRange>>,
    /// The source of the data that is older than the log.
    pub begin: Begin,
    /// The worst verdict with which the state is opened.
    pub tolerance: Grade,
}

impl Request {
    /// Returns the request for the long-term state of the same time, if that may replace the log.
    pub(super) fn as_long_term(&self, archive: &Archive) -> Option<Self> {
        let time = self.time.fixed()?;
        let is_replaceable = match self.begin {
            // Workers and resumed restores name a long-term state by its time. Checks name a snapshot, which nothing may replace.
            Begin::Preferred(preferred) => {
                let snapshots = &archive.catalog().snapshots;
                preferred == time && snapshots.iter().all(|snapshot| snapshot.at != time)
            }
            Begin::Newest => true,
            _ => false,
        };
        let is_in_log = time >= archive.info.log_min();
        (is_replaceable && is_in_log).then(|| self.with_begin(Begin::LongTerm))
    }

    pub(super) fn with_begin(&self, begin: Begin) -> Self {
        Request {
            begin,
            ..self.clone()
        }
    }
}

/// A requested point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// The end of the archive. If only its last few flushes are unproven, this is the time before them.
    Latest,
    /// Exactly this timestamp.
    At(Ts),
    /// The start of this Unix millisecond. It also selects a long-term state in it, because times are printed without a logical part.
    Millisecond(u64),
}

impl Time {
    /// Returns the timestamp, unless it depends on where the archive ends.
    pub fn fixed(self) -> Option<Ts> {
        match self {
            Time::Latest => None,
            Time::At(time) => Some(time),
            Time::Millisecond(physical) => Some(Ts::compose(physical, 0)),
        }
    }

    /// Returns whether this is the time of a long-term state.
    pub fn matches(self, archive: &Archive, state: &LongTermState) -> bool {
        let is_before_log = self.fixed() < Some(archive.info.log_min());
        self.fixed() == Some(state.at)
            || (is_before_log && self == Time::Millisecond(state.at.physical_ms()))
    }

    /// Returns the best long-term state of this time.
    pub fn find_state(self, archive: &Archive, all: &[LongTermState]) -> Option<LongTermState> {
        all.iter()
            .filter(|state| self.matches(archive, state))
            .find_map(|state| states::choose(archive, all, state.at))
            .cloned()
    }
}

/// The source of the data that is older than the log which is read.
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
    /// A backup in the format of another tool.
    External(Arc<dyn ExternalSnapshot>),
    /// Nothing, although the archive may not prove that there was nothing before.
    LogOnly,
    /// The data of this time, which the reader already has. Only later changes are read.
    After(Ts),
}

impl Begin {
    /// Returns the choice that `--snapshot` and `--log-only` express.
    pub fn of(base: Option<Base>, log_only: bool) -> Self {
        match base {
            Some(base) => Begin::Given(Box::new(base)),
            None if log_only => Begin::LogOnly,
            None => Begin::Newest,
        }
    }
}

/// A backup that only the caller can decode, such as BR's backup of TiDB tables.
#[async_trait]
pub trait ExternalSnapshot: Send + Sync {
    /// Returns the time of the backup.
    fn ts(&self) -> Ts;

    /// Returns the files of these keys. It must fail for keys that the backup does not cover, which would seem not to exist.
    async fn open(&self, keys: &[RawRange], tables: Tables) -> Result<Base, OpenError>;
}
