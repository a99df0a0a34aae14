//! Who may write, as the world knows it: from what happened to the clusters, and from the keys that PD really has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_authority::seat::last_key;
use pitr_cluster::tasks::keys;
use pitr_playground::etcd::memory::MemoryEtcd;
use tokio::time::Instant;

use super::AuthorityOutcome;
use crate::SimError;

/// The task of every cluster.
pub const TASK: &str = "t";

/// A cluster, as far as authority goes: its PD.
#[derive(Clone)]
pub struct Cluster {
    /// 0, or 1 for its copy.
    pub number: usize,
    pub etcd: Arc<MemoryEtcd>,
}

/// What a process believes, when it writes.
#[derive(Clone)]
pub struct Session {
    pub cluster: Cluster,
    pub store: u64,
    /// Names the process in PD.
    pub process: String,
    /// Revision of the task's registration.
    pub registered: i64,
    /// When the process read it, and with it where the log stands.
    pub loaded: Instant,
    /// When the flush began whose objects are written.
    pub authorized: Instant,
}

/// PD lost its newest changes.
struct Rollback {
    cluster: usize,
    at: Instant,
    /// The archive reaches further than PD remembers.
    is_archive_ahead: bool,
    /// Processes that cannot notice it: they have not written the mark of their store since the copy was made.
    unaware: BTreeSet<String>,
}

struct State {
    began: Instant,
    /// Whether the outcome gets a line for each event.
    has_trace: bool,
    outcome: AuthorityOutcome,
    violation: Option<String>,
    /// The clusters that wrote into the archive, one after the other.
    writers: Vec<usize>,
    rollbacks: Vec<Rollback>,
    /// Process → when it last wrote the mark of its store.
    marks: BTreeMap<String, Instant>,
}

/// The judge of a run.
pub struct Truth(Mutex<State>);

impl Truth {
    /// Nothing has happened yet.
    pub fn new(has_trace: bool) -> Self {
        Truth(Mutex::new(State {
            began: Instant::now(),
            has_trace,
            outcome: AuthorityOutcome::default(),
            violation: None,
            writers: Vec::new(),
            rollbacks: Vec::new(),
            marks: BTreeMap::new(),
        }))
    }

    /// A meta or a checkpoint has just appeared in the archive.
    pub fn object_written(&self, path: &str, by: &Session) {
        let mut state = self.0.lock();
        state.outcome.objects += 1;
        state.note(format_args!(
            "{} of cluster {} wrote {path}",
            by.process, by.cluster.number
        ));
        let problem = state.find_problem(by);
        if let Some(problem) = problem {
            let cluster = by.cluster.number;
            let process = &by.process;
            state.violation.get_or_insert(format!(
                "{process} of cluster {cluster} has written {path}, but {problem}"
            ));
        }
        if state.writers.last() != Some(&by.cluster.number) {
            state.writers.push(by.cluster.number);
        }
    }

    /// A checkpoint of the task has just appeared in PD.
    pub fn checkpoint_written(&self, key: &str, by: &Session) {
        let mut state = self.0.lock();
        state.outcome.checkpoints += 1;
        state.note(format_args!("{} wrote {key}", by.process));
        let registration = by.cluster.etcd.peek(keys::info(TASK).as_bytes());
        let revision = registration.map_or(0, |kv| kv.mod_revision);
        if revision != by.registered {
            let (process, registered) = (&by.process, by.registered);
            state.violation.get_or_insert(format!(
                "{process} has written {key} for the registration {registered}, but the task is that of {revision}"
            ));
        }
    }

    /// A process has just written the mark of its store.
    pub fn mark_written(&self, by: &Session) {
        let mut state = self.0.lock();
        state.marks.insert(by.process.clone(), Instant::now());
    }

    /// PD of this cluster has just been set back to a copy of that time.
    pub fn rolled_back(&self, cluster: usize, copied: Instant, is_archive_ahead: bool) {
        let mut state = self.0.lock();
        let before = state.marks.iter().filter(|(_, at)| **at <= copied);
        let unaware = before.map(|(process, _)| process.clone()).collect();
        state.outcome.rollbacks += 1;
        state.note(format_args!(
            "PD of cluster {cluster} was set back; archive ahead: {is_archive_ahead}; processes without a newer mark: {unaware:?}"
        ));
        state.rollbacks.push(Rollback {
            cluster,
            at: Instant::now(),
            is_archive_ahead,
            unaware,
        });
    }

    /// Counts something that happened.
    pub fn count(&self, event: fmt::Arguments<'_>, change: impl FnOnce(&mut AuthorityOutcome)) {
        let mut state = self.0.lock();
        state.note(event);
        change(&mut state.outcome);
    }

    pub fn outcome(&self) -> AuthorityOutcome {
        self.0.lock().outcome.clone()
    }

    /// Fails if somebody wrote who must not.
    pub fn verdict(&self) -> Result<(), SimError> {
        match &self.0.lock().violation {
            Some(violation) => Err(SimError::Violation(violation.clone())),
            None => Ok(()),
        }
    }
}

impl State {
    fn note(&mut self, event: fmt::Arguments<'_>) {
        if self.has_trace {
            let seconds = self.began.elapsed().as_secs_f64();
            self.outcome.trace.push(format!("{seconds:7.3} {event}"));
        }
    }

    fn find_problem(&self, by: &Session) -> Option<&'static str> {
        let of_cluster = |rollback: &&Rollback| rollback.cluster == by.cluster.number;
        let mut rollbacks = self.rollbacks.iter().filter(of_cluster);
        if rollbacks
            .clone()
            .any(|it| it.is_archive_ahead && it.at <= by.loaded)
        {
            return Some("the archive holds changes that the cluster lost");
        }
        if rollbacks.any(|it| {
            by.loaded < it.at && it.at <= by.authorized && !it.unaware.contains(&by.process)
        }) {
            return Some("PD was set back after the changes were read");
        }
        let has_returned = self.writers.last() != Some(&by.cluster.number)
            && self.writers.contains(&by.cluster.number);
        if has_returned {
            return Some("another cluster has written there since");
        }
        let holder = by.cluster.etcd.peek(last_key(by.store).as_bytes());
        let is_served = holder.is_some_and(|kv| kv.value.starts_with(by.process.as_bytes()));
        // A rollback of PD takes the key back, too.
        let is_rolled_back = self
            .rollbacks
            .iter()
            .any(|it| it.cluster == by.cluster.number);
        (!is_served && !is_rolled_back).then_some("another process serves the store")
    }
}
