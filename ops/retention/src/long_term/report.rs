//! The part of a truncation's report that concerns long-term states.

use std::collections::HashMap;

use pitr_archive::Archive;
use pitr_catalog::states::report::CONTENTS_NOTICE;
use pitr_catalog::states::{self, Index, KeepPolicy, StateReport};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time::Shown;
use schemars::JsonSchema;
use serde::Serialize;

use super::now;

/// What a truncation does with the long-term states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LongTermPlan {
    /// The policy that applies afterwards.
    pub policy: KeepPolicy,
    /// Whether the archive had stored another one.
    pub changes_policy: bool,
    /// Oldest first.
    pub states: Vec<PlannedState>,
    /// Periods without a state, counts that were not lowered, and what the states lack.
    pub notes: Vec<String>,
}

/// What happens to a long-term state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StateAction {
    /// It is created before its log is deleted.
    Create,
    /// It remains.
    Retain,
    /// Nothing retains it.
    Delete,
}

/// One long-term state in a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PlannedState {
    /// Its point in time.
    pub at: Shown,
    /// What happens to it.
    pub action: StateAction,
    /// The periods and names that retain it.
    pub kept_by: Vec<String>,
    /// The size of its files that no other retained state uses; null if it does not exist yet, or if its file list is damaged.
    pub own_bytes: Option<u64>,
    /// If it does not exist yet: the size of the snapshot before it. That is about its cost if it shares no file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_bytes: Option<u64>,
    /// Its damage or doubt, the periods whose last second it replaces, and when its names expire.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl LongTermPlan {
    /// Describes an index before its states expire. A state without a folder does not exist yet. `created` are the times of new ones.
    pub(super) async fn of(
        archive: &Archive,
        index: &Index,
        created: &[Ts],
    ) -> Result<Self, Failure> {
        let reasons = index.reasons(now(archive), |state| state.is_discarded(archive));
        // For each file: its size, the retained states that use it, and the expired ones.
        let mut users = HashMap::<String, (u64, Vec<usize>, Vec<usize>)>::new();
        let mut states = Vec::new();
        for (position, kept_by) in reasons.into_iter().enumerate() {
            let state = &index.states[position];
            let files = if state.folder.is_empty() {
                None
            } else {
                states::files_of(archive.storage(), state).await?
            };
            let own_bytes = files.as_ref().map(|_| 0);
            for file in files.unwrap_or_default() {
                let (size, retained, expired) = users.entry(file.path).or_default();
                *size = file.size;
                if kept_by.is_empty() {
                    expired.push(position);
                } else {
                    retained.push(position);
                }
            }

            let action = if kept_by.is_empty() {
                StateAction::Delete
            } else if created.contains(&state.at) && state.is_sound() {
                StateAction::Create
            } else {
                StateAction::Retain
            };
            let report = StateReport::of(archive, state, kept_by);
            states.push(PlannedState {
                at: report.at,
                action,
                kept_by: report.kept_by,
                own_bytes,
                full_bytes: None,
                notes: report.problem.into_iter().chain(report.notes).collect(),
            });
        }

        for (size, retained, expired) in users.into_values() {
            let owners = match retained.len() {
                0 => expired,
                1 => retained,
                _ => continue,
            };
            for position in owners {
                if let Some(bytes) = &mut states[position].own_bytes {
                    *bytes += size;
                }
            }
        }
        let mut notes = Vec::new();
        if index.states.iter().any(|state| state.has_volumes) {
            notes.push(CONTENTS_NOTICE.to_owned());
        }
        Ok(LongTermPlan {
            policy: index.policy.clone(),
            changes_policy: false,
            states,
            notes,
        })
    }

    /// Whether carrying it out changes the policy or the states.
    pub fn has_changes(&self) -> bool {
        let is_changed = |state: &PlannedState| state.action != StateAction::Retain;
        self.changes_policy || self.states.iter().any(is_changed)
    }
}
