//! Decides whether this process stands for election, and for which archives it runs the jobs.
//!
//! The jobs of an archive go to the candidate with the highest rank for it.

use std::collections::BTreeMap;

use pitr_buckets::storage::uri_of_task;
use pitr_cluster::tasks::Task;
use tokio::sync::watch;

use crate::serve::jobs::Settings;

/// The weight of the settings that a process has for each archive, by its URI. Without settings there is no entry.
pub(super) type Ranks = BTreeMap<String, usize>;

/// What this process has to do.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Roles {
    /// Others have more settings, so it stays out of the election. The coordinator needs them too, such as the credentials.
    pub is_outranked: bool,
    /// By the URI of the archive.
    pub assignments: BTreeMap<String, Assignment>,
}

/// A task whose jobs this process runs.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Assignment {
    pub task: Task,
    /// The lease of this process's place in the election.
    pub lease: i64,
    /// The settings of other processes that differ from those of this one.
    pub others: Vec<Settings>,
}

/// A place in the election of the coordinator.
pub(super) struct Place {
    pub daemon: String,
    pub lease: i64,
}

/// What this process knows of the cluster.
#[derive(Default)]
pub(super) struct Election {
    /// The ID of this process.
    pub daemon: String,
    /// By name.
    pub tasks: BTreeMap<String, Task>,
    /// By the ID of the process, including this one.
    pub ranks: BTreeMap<String, Ranks>,
    /// The coordinator is first.
    pub queue: Vec<Place>,
}

impl Election {
    pub fn roles(&self) -> Roles {
        let (mut is_anyone_ranked, mut has_highest_rank) = (false, false);
        let mut assignments = BTreeMap::new();
        for task in self.tasks.values() {
            let uri = uri_of_task(&task.info);
            let ranks = self.ranks.keys().map(|daemon| self.rank(daemon, &uri));
            if let Some(highest) = ranks.max().filter(|rank| *rank > 0) {
                is_anyone_ranked = true;
                has_highest_rank |= self.rank(&self.daemon, &uri) == highest;
            }

            if let Some(place) = self.runner(&uri)
                && place.daemon == self.daemon
            {
                let (task, lease) = (task.clone(), place.lease);
                assignments.insert(
                    uri,
                    Assignment {
                        task,
                        lease,
                        others: Vec::new(),
                    },
                );
            }
        }

        Roles {
            is_outranked: is_anyone_ranked && !has_highest_rank,
            assignments,
        }
    }

    fn runner(&self, uri: &str) -> Option<&Place> {
        // Of equal ranks, the first in the queue wins.
        self.queue
            .iter()
            .min_by_key(|place| std::cmp::Reverse(self.rank(&place.daemon, uri)))
    }

    fn rank(&self, daemon: &str, uri: &str) -> usize {
        let rank = self.ranks.get(daemon).and_then(|ranks| ranks.get(uri));
        rank.copied().unwrap_or_default()
    }
}

/// Returns once the roles meet a condition.
pub(super) async fn wait_for(
    roles: &mut watch::Receiver<Roles>,
    condition: impl FnMut(&Roles) -> bool,
) {
    let is_closed = roles.wait_for(condition).await.is_err();
    if is_closed {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::storage_backend::Backend;
    use pitr_proto::backup::{Local, StorageBackend, StreamBackupTaskInfo};

    use super::*;

    /// The process, the archive for which it has settings, and their rank.
    const SETTINGS: [(&str, &str, usize); 4] = [
        ("a", "t", 140),
        ("twin", "t", 140),
        ("no retention", "t", 100),
        ("b", "u", 100),
    ];

    fn task(name: &str) -> Task {
        let path = name.to_owned();
        Task {
            name: name.to_owned(),
            info: StreamBackupTaskInfo {
                storage: Some(StorageBackend {
                    backend: Some(Backend::Local(Local { path })),
                }),
                ..StreamBackupTaskInfo::default()
            },
            ranges: Vec::new(),
            paused: false,
        }
    }

    fn roles_of(daemon: &str, queue: &[&str]) -> Roles {
        let mut election = Election {
            daemon: daemon.to_owned(),
            tasks: BTreeMap::from(["t", "u"].map(|name| (name.to_owned(), task(name)))),
            ..Election::default()
        };
        for process in queue {
            let daemon = (*process).to_owned();
            if let Some((_, name, rank)) = SETTINGS.iter().find(|row| row.0 == *process) {
                let ranks = Ranks::from([(uri_of_task(&task(name).info), *rank)]);
                election.ranks.insert(daemon.clone(), ranks);
            }
            election.queue.push(Place { daemon, lease: 1 });
        }
        election.roles()
    }

    /// Returns the names of the tasks whose jobs each process runs.
    fn tasks_of<const N: usize>(queue: [&str; N]) -> [String; N] {
        queue.map(|daemon| {
            let assignments = roles_of(daemon, &queue).assignments;
            assignments.into_values().map(|own| own.task.name).collect()
        })
    }

    #[test]
    fn each_archive_goes_to_the_first_candidate_with_the_most_settings_for_it() {
        assert_eq!(tasks_of(["a", "b"]), ["t", "u"]);
        assert_eq!(tasks_of(["b", "twin", "a"]), ["u", "t", ""]);
        assert_eq!(tasks_of(["b", "no retention", "a"]), ["u", "", "t"]);
        assert_eq!(tasks_of(["a", "twin"]), ["tu", ""]);
    }

    #[test]
    fn only_the_highest_ranks_of_each_archive_stand_for_election() {
        let queue = ["worker", "no retention", "a", "twin", "b"];
        let outranked = queue.map(|daemon| roles_of(daemon, &queue).is_outranked);
        assert_eq!(outranked, [true, true, false, false, false]);
        assert!(!roles_of("worker", &["other worker", "worker"]).is_outranked);
    }
}
