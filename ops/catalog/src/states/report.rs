//! Presents the long-term states in commands and on the status page.

use pitr_archive::Archive;
use pitr_archive::inventory::gaps;
use pitr_archive::states::{Name, Period, State};
use pitr_format::Ts;
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::states::index::Index;
use crate::states::policy::KeepPolicy;

/// Shown wherever a state with a JuiceFS volume is listed, created or read.
pub const CONTENTS_NOTICE: &str = "a long-term state has only the metadata of a JuiceFS volume. The contents of files that were \
     deleted or overwritten since may be gone once JuiceFS has emptied its trash, unless the bucket of the volume retains old versions \
     of its objects for as long as the state";

/// The long-term states of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatesReport {
    /// The policy that the archive has stored.
    pub policy: KeepPolicy,
    /// Oldest first.
    pub states: Vec<StateReport>,
    /// The size of their files, each counted once.
    pub stored_bytes: u64,
    /// Present if a state has a JuiceFS volume, whose file contents the archive does not store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contents_notice: Option<String>,
}

/// One long-term state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StateReport {
    /// Its point in time.
    pub at: Shown,
    /// The periods and names that retain it, or a rule that retains it as the oldest state (`yearly-oldest`); `--at` accepts each. If there are none, the next truncation deletes it.
    pub kept_by: Vec<String>,
    /// The size of all its files.
    pub bytes: u64,
    /// The size of the files that it added to the archive.
    pub new_bytes: u64,
    /// When all its files were last read.
    pub verified: Shown,
    /// Whether it needs a missing or damaged object.
    pub damaged: bool,
    /// Why it may not be restorable or exact.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The periods whose last second it replaces, and when its names expire.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl StatesReport {
    /// Describes an index at the time `now`. It takes no request.
    pub fn of(archive: &Archive, index: &Index, now: Ts) -> Self {
        let reasons = index.reasons(now, |state| state.is_discarded(archive));
        let states = index.states.iter().zip(reasons);
        let has_volumes = index.states.iter().any(|state| state.has_volumes);
        StatesReport {
            policy: index.policy.clone(),
            states: states
                .map(|(state, kept_by)| StateReport::of(archive, state, kept_by))
                .collect(),
            stored_bytes: index.stored_bytes(),
            contents_notice: has_volumes.then(|| CONTENTS_NOTICE.to_owned()),
        }
    }

    /// Whether the archive has neither a policy nor a state.
    pub fn is_empty(&self) -> bool {
        self.policy.is_empty() && self.states.is_empty()
    }
}

impl StateReport {
    /// Describes a state with its [reasons](Index::reasons).
    pub fn of(archive: &Archive, state: &State, kept_by: Vec<String>) -> Self {
        let problem = match &state.damage {
            _ if state.is_discarded(archive) => {
                Some("it belongs to a discarded history".to_owned())
            }
            Some(damage) => Some(format!("{}: {}", damage.object, damage.what)),
            None => {
                let verdict = gaps::of_state(archive, state).judge(state.at);
                verdict.gaps().next().map(|gap| gap.cause.to_string())
            }
        };

        let substitution = |period: &Period| {
            let name = period.name();
            (period.last_second() != state.at && kept_by.contains(&name)).then(|| {
                format!(
                    "the last second of {name} was not exact or had expired, so this is the nearest time"
                )
            })
        };
        let expiry = |name: &Name| {
            let expires = time::show(Ts::new(name.expires?));
            Some(format!("{} expires at {}", name.name, expires.local))
        };
        let substitutions = state.periods.iter().filter_map(substitution);
        let notes = substitutions
            .chain(state.names.iter().filter_map(expiry))
            .collect();
        StateReport {
            at: time::show(state.at),
            kept_by,
            bytes: state.bytes,
            new_bytes: state.new_bytes,
            verified: time::show(state.verified),
            damaged: state.damage.is_some() && !state.is_discarded(archive),
            problem,
            notes,
        }
    }
}
