//! Where a task stands: on one store, as its sidecar says, and on all stores of the cluster. Status pages, documents, metrics and keys in PD
//! are made of these types.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time;

/// Where a task stands on this store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum TaskState {
    /// Its storage is being opened and its regions registered.
    #[default]
    Loading,
    /// Changes are tailed and flushed.
    Running,
    /// The pause key exists: nothing is tailed.
    Paused,
    /// The archive reaches the end that the task was started with: nothing is tailed any more.
    Finished,
    /// Something is wrong; it is tried again unless `gap` is set.
    Failing {
        /// What, where and what to do.
        reason: String,
        /// Since when (RFC 3339, UTC).
        since: String,
        /// Failed attempts in a row.
        attempts: u64,
        /// GC removed history that this task needs. The coordinator continues the log after the gap.
        gap: bool,
    },
}

impl TaskState {
    /// As metrics call it.
    pub fn name(&self) -> &'static str {
        match self {
            TaskState::Loading => "loading",
            TaskState::Running => "running",
            TaskState::Paused => "paused",
            TaskState::Finished => "finished",
            TaskState::Failing { .. } => "failing",
        }
    }

    /// Returns the state after one more failed attempt.
    #[must_use]
    pub fn after_failure(&self, reason: String, gap: bool) -> Self {
        let (since, attempts) = match self {
            TaskState::Failing {
                since, attempts, ..
            } => (since.clone(), attempts + 1),
            _ => (time::show_utc(time::local_now()).utc, 1),
        };
        TaskState::Failing {
            reason,
            since,
            attempts,
            gap,
        }
    }

    /// The state with what failed, or without that if `known` has it.
    pub fn without_known_reason(&self, known: &str) -> String {
        let TaskState::Failing {
            reason,
            since,
            attempts,
            ..
        } = self
        else {
            return self.to_string();
        };
        // A reason is a whole failure in one line: what, effect, action.
        let what = reason.split("; ").next().unwrap_or_default();
        let shown = format!("failing since {since} ({})", times(*attempts));
        if known.contains(what) {
            shown
        } else {
            format!("{shown}: {what}")
        }
    }
}

fn times(count: u64) -> String {
    format!("{count} time{}", if count == 1 { "" } else { "s" })
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskState::Failing {
                reason,
                since,
                attempts,
                ..
            } => write!(f, "failing since {since} ({}): {reason}", times(*attempts)),
            state => f.write_str(state.name()),
        }
    }
}

/// What keeps a checkpoint from moving.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeldBy {
    /// The store that leads it, if it is known.
    #[serde(default)]
    pub store_id: Option<u64>,
    /// The region there, if it is known.
    pub region_id: Option<u64>,
    /// The first range that has got no further, hex.
    pub range: String,
    /// How far it has got.
    pub ts: time::Shown,
    /// Why, as far as known.
    pub reason: String,
    /// The lock that holds it, if it is one.
    #[serde(default)]
    pub lock: Option<HoldingLock>,
}

/// A lock of a transaction that is alive and holds a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HoldingLock {
    /// Raw key, hex.
    pub key: String,
    /// Raw key of the transaction's primary, hex.
    pub primary: String,
    /// The transaction.
    pub start_ts: u64,
    /// How long ago it began when it was looked.
    pub age_seconds: u64,
}

impl fmt::Display for HeldBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(id) = self.store_id {
            write!(f, "store {id}, ")?;
        }
        if let Some(id) = self.region_id {
            write!(f, "region {id}, ")?;
        }
        write!(f, "{} since {}: {}", self.range, self.ts, self.reason)
    }
}

/// A task at one sidecar.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberTask {
    /// Name of the task.
    pub name: String,
    /// Where it stands there.
    #[serde(flatten)]
    pub state: TaskState,
    /// What holds its checkpoint, as this sidecar sees it.
    #[serde(default)]
    pub held_by: Option<HeldBy>,
    /// Stores whose regions it reads for the task: its own, and those whose sidecars are gone.
    #[serde(default)]
    pub stores: Vec<u64>,
    /// Stores where TiKV writes the log of the task, if this process coordinates that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tikv_logs: Vec<TikvLog>,
    /// Why a snapshot that is due cannot be taken, if this process coordinates the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_problem: Option<String>,
    /// How the task differs from the configuration of this process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_problem: Option<String>,
}

/// A task on a store whose TiKV writes the log itself (`source = "builtin"`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TikvLog {
    /// The store.
    pub store_id: u64,
    /// Where the task stands there, as the coordinating process sees it.
    #[serde(flatten)]
    pub state: TaskState,
}

/// One task on one store.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct TaskOnStore {
    /// Id of the store.
    pub store_id: u64,
    /// Its address.
    pub store_address: String,
    /// Admin address of its sidecar, or `embedded`; null if none runs or it cannot reach PD.
    pub sidecar: Option<String>,
    /// Where the task stands there.
    #[serde(flatten)]
    pub state: StateOnStore,
    /// What holds the checkpoint of the task, as the sidecar of this store sees it.
    pub held_by: Option<HeldBy>,
    /// The store whose sidecar reads this one too, because its own is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_from: Option<u64>,
    /// Why the TiKV cannot be reached; absent if it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tikv_problem: Option<String>,
}

/// Where a task stands on a store.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum StateOnStore {
    /// The sidecar has not seen the task.
    NotLoaded,
    /// No sidecar holds the store at PD: none runs, or it cannot reach PD.
    NoSidecar,
    /// No sidecar runs, and TiKV's own log backup writes the log (`source = "builtin"`).
    LoggedByTikv,
    /// TiKV's own log backup writes the log, but no process raises its checkpoint.
    NotCoordinated,
    /// As its sidecar says.
    #[serde(untagged)]
    Known(TaskState),
}

impl fmt::Display for StateOnStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StateOnStore::NotLoaded => f.write_str("not loaded"),
            StateOnStore::NoSidecar => f.write_str("no sidecar connected to PD"),
            StateOnStore::LoggedByTikv => f.write_str("logged by TiKV itself"),
            StateOnStore::NotCoordinated => {
                f.write_str("logged by TiKV itself, but no process coordinates it")
            }
            StateOnStore::Known(state) => state.fmt(f),
        }
    }
}

impl TaskOnStore {
    /// Its state in words. A reason that the reader `knows` already is not repeated.
    fn shown_state(&self, known: &str) -> String {
        let state = match (&self.state, self.read_from) {
            (_, Some(reader)) => format!("no sidecar; captured by the sidecar of store {reader}"),
            (StateOnStore::Known(state), _) => state.without_known_reason(known),
            (state, None) => state.to_string(),
        };
        match &self.tikv_problem {
            Some(problem) => format!("{state}; TiKV cannot be reached: {problem}"),
            None => state,
        }
    }
}

/// One line for each store with the state of a task, in columns. Each reason appears once, and sidecars only if there are any.
pub fn table(stores: &[TaskOnStore]) -> Vec<String> {
    let has_sidecars = stores.iter().any(|store| store.sidecar.is_some());
    let mut known = String::new();
    let rows = stores.iter().map(|store| {
        [
            store.store_id.to_string(),
            store.store_address.clone(),
            store.sidecar.clone().unwrap_or_else(|| "none".to_owned()),
            {
                let state = store.shown_state(&known);
                known.push_str(&state);
                state
            },
        ]
    });
    let head = ["store", "address", "sidecar", "state"].map(str::to_owned);
    let rows: Vec<_> = std::iter::once(head).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let (id, address, sidecar) = (width(0), width(1), width(2));
    let line = |[a, b, c, state]: &[String; 4]| {
        if has_sidecars {
            format!("{a:<id$}  {b:<address$}  {c:<sidecar$}  {state}")
        } else {
            format!("{a:<id$}  {b:<address$}  {state}")
        }
    };
    rows.iter().map(line).collect()
}

/// What holds the checkpoint of a task: one line, of the sidecar that knows most. That is the one
/// whose own store leads the region; each one else only sees that it gets no further.
pub fn holds(stores: &[TaskOnStore]) -> Option<String> {
    first_blocker(stores).map(|held| format!("held by: {held}"))
}

/// The same, not in words.
pub fn first_blocker(stores: &[TaskOnStore]) -> Option<&HeldBy> {
    let held = stores
        .iter()
        .filter_map(|store| Some((store, store.held_by.as_ref()?)));
    let lowest = held.min_by_key(|(store, held)| {
        let elsewhere = held.store_id != Some(store.store_id);
        (held.ts.tso, elsewhere, store.store_id)
    });
    lowest.map(|(_, held)| held)
}

impl StateOnStore {
    /// As metrics call it.
    pub fn name(&self) -> &'static str {
        match self {
            StateOnStore::NotLoaded => "not_loaded",
            StateOnStore::NoSidecar => "no_sidecar",
            StateOnStore::LoggedByTikv => "logged_by_tikv",
            StateOnStore::NotCoordinated => "not_coordinated",
            StateOnStore::Known(state) => state.name(),
        }
    }
}
