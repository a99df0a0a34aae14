//! The warnings about a state that commands print.

use std::fmt;

use pitr_archive::snapshots::Snapshot;
use pitr_catalog::doubts;
use pitr_catalog::states::report::CONTENTS_NOTICE;
use pitr_failure::Advice;
use pitr_format::Ts;
use pitr_format::catalog::UnloggedChange;
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the user of a state has to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// A newer snapshot is damaged, so more of the log is read.
    AvoidedSnapshot(DamagedSnapshot),
    /// The given snapshot may have another history than the log, which the policy accepts.
    DoubtfulSnapshot(String),
    /// Only the changes since this time are read.
    ChangesOnly(Ts),
    /// Changes are missing, which the policy accepts.
    AcceptedGaps(String),
    /// Nothing proves that the log has every change: when, and why.
    UnknownCompleteness(String),
    /// The cluster was changed past the log.
    Unlogged(UnloggedChange),
    /// The latest time that can be restored is much older than the log.
    StaleCheckpoint(Advice),
    /// `latest` is the newest proven time, although the log continues.
    UnprovenTail {
        /// The time that is read.
        proven: Ts,
        /// The end of the log.
        end: Ts,
    },
    /// A long-term state has a JuiceFS volume, whose bucket may no longer have the contents of that time.
    OldContents,
}

impl Warning {
    /// Whether the user has asked for what it warns of.
    pub fn is_accepted_risk(&self) -> bool {
        matches!(self, Warning::ChangesOnly(_) | Warning::AcceptedGaps(_))
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::StaleCheckpoint(text) => f.write_str(text),
            Warning::UnprovenTail { proven, end } => write!(
                f,
                "`latest` is {}, the newest proven time. The log continues without a proof until {}: to read that, specify `{end}` as the time, and `--accept-doubts`",
                time::show(*proven).local,
                time::show(*end).local
            ),
            Warning::OldContents => f.write_str(CONTENTS_NOTICE),
            Warning::UnknownCompleteness(why) => write!(f, "completeness is unknown {why}"),
            Warning::Unlogged(change) => write!(
                f,
                "{}. {} in a restore to a later time, up to the next snapshot of the cluster",
                doubts::describe_unlogged(change),
                doubts::effect_of(change)
            ),
            Warning::AvoidedSnapshot(DamagedSnapshot { at, what }) => {
                write!(
                    f,
                    "the snapshot of {} is damaged and is not used: {what}",
                    at.local
                )
            }
            Warning::ChangesOnly(from) => write!(
                f,
                "only the changes since {} were restored. Data that was written before is missing, and applications may not start.",
                time::show(*from).local
            ),
            Warning::AcceptedGaps(what) | Warning::DoubtfulSnapshot(what) => {
                write!(f, "the result may be wrong: {what}")
            }
        }
    }
}

impl From<&Warning> for Advice {
    fn from(warning: &Warning) -> Self {
        match warning {
            Warning::StaleCheckpoint(advice) => advice.clone(),
            other => other.to_string().into(),
        }
    }
}

/// A snapshot that no restore can begin with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DamagedSnapshot {
    /// Its moment.
    pub at: Shown,
    /// What is missing or damaged.
    pub what: String,
}

impl DamagedSnapshot {
    /// Returns `None` for an intact snapshot.
    pub fn of(snapshot: &Snapshot) -> Option<Self> {
        Some(DamagedSnapshot {
            at: time::show(snapshot.at),
            what: snapshot.damage()?.to_owned(),
        })
    }
}
