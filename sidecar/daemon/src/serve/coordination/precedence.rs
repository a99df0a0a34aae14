//! Announces for which archives this process has settings, and derives its [`Roles`] from the announcements of all processes.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_authority::election::{BEAT, COORDINATORS, Candidate};
use pitr_authority::process::host_name;
use pitr_buckets::storage::uri_of_task;
use pitr_cluster::tasks::{Task, TaskEvent};
use pitr_failure::Failure;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::peers::{Announced, Peers};
use super::roles::{Election, Place, Ranks, Roles};
use crate::config::Config;
use crate::serve::jobs::Settings;
use crate::serve::key_cache::{self, CachedKeys};
use crate::serve::stop::stopped;

/// Lease in hex → an [`Announcement`] as JSON.
const RANKS: &str = "/tikv-pitr/v1/precedence/";
const RELIST_PER_KEY: Duration = Duration::from_secs(10);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Announcement {
    /// The ID of the process.
    daemon: String,
    ranks: Ranks,
    settings: Announced,
}

pub(super) struct Precedence {
    cluster: Cluster,
    config: Config,
    daemon: String,
    own: watch::Sender<Announcement>,
    roles: watch::Sender<Roles>,
}

impl Precedence {
    pub fn new(config: &Config, cluster: &Cluster, daemon: &str) -> Self {
        Precedence {
            cluster: cluster.clone(),
            config: config.clone(),
            daemon: daemon.to_owned(),
            own: watch::Sender::new(Announcement::default()),
            roles: watch::Sender::new(Roles::default()),
        }
    }

    /// Until more is known, this process is not outranked: the log needs a coordinator more than the jobs need their settings.
    pub fn roles(&self) -> watch::Receiver<Roles> {
        self.roles.subscribe()
    }

    /// Updates the roles and the announcement until `stop` turns true.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let (announcement_cache, announcements) = watch::channel(CachedKeys::new());
        let (candidate_cache, candidates) = watch::channel(CachedKeys::new());
        let mut announced = None;
        tokio::select! {
            () = stopped(&mut stop) => {}
            () = key_cache::follow(&self.cluster.etcd, RANKS, RELIST_PER_KEY, announcement_cache) => {}
            () = key_cache::follow(&self.cluster.etcd, COORDINATORS, RELIST_PER_KEY, candidate_cache) => {}
            () = self.update_roles(announcements, candidates) => {}
            () = self.keep_announced(&mut announced) => {}
        }

        // Otherwise the others would wait for its lease.
        if let Some((_, key)) = announced {
            key.resign().await;
        }
    }

    async fn update_roles(
        &self,
        mut announcements: watch::Receiver<CachedKeys>,
        mut candidates: watch::Receiver<CachedKeys>,
    ) {
        let mut peers = Peers::default();
        let mut task_events = self.cluster.tasks.events();
        let mut election = Election {
            daemon: self.daemon.clone(),
            ..Election::default()
        };
        loop {
            tokio::select! {
                Some(event) = task_events.recv() => update_tasks(&mut election.tasks, event),
                _ = announcements.changed() => {}
                _ = candidates.changed() => {}
                // The settings of an ended process may expire.
                () = sleep(10 * BEAT) => {}
            }
            election.ranks.clear();
            let mut running = Vec::new();
            for key in announcements.borrow_and_update().iter() {
                if let Ok(found) = serde_json::from_slice::<Announcement>(&key.value) {
                    let ranks = election.ranks.entry(found.daemon.clone()).or_default();
                    ranks.extend(found.ranks);
                    running.push((found.daemon, key.create_revision, found.settings));
                }
            }
            peers.update(running, Instant::now());
            election.queue = decode_queue(&candidates.borrow_and_update());

            let settings = election.tasks.values().filter_map(|task| {
                Some((
                    uri_of_task(&task.info),
                    Settings::of(&self.config, task, host_name())?,
                ))
            });
            let own = Announcement {
                daemon: self.daemon.clone(),
                ranks: ranks(&self.config, &election.tasks),
                settings: settings.collect(),
            };
            election
                .ranks
                .insert(self.daemon.clone(), own.ranks.clone());
            let mut roles = election.roles();
            for (uri, assignment) in &mut roles.assignments {
                if let Some(own) = own.settings.get(uri) {
                    assignment.others = peers.others(uri, own);
                }
            }
            send_if_changed(&self.own, own);
            send_if_changed(&self.roles, roles);
        }
    }

    /// `announced` is what PD has, and its key.
    async fn keep_announced(&self, announced: &mut Option<(Announcement, Candidate)>) {
        let mut own = self.own.subscribe();
        loop {
            let current = own.borrow_and_update().clone();
            if let Err(failure) = self.announce(current, announced).await {
                tracing::debug!(reason = failure.one_line(), "cannot announce the ranks");
            }
            tokio::select! {
                _ = own.changed() => {}
                () = sleep(BEAT) => {}
            }
        }
    }

    async fn announce(
        &self,
        announcement: Announcement,
        announced: &mut Option<(Announcement, Candidate)>,
    ) -> Result<(), Failure> {
        if let Some((known, key)) = announced.as_mut()
            && *known == announcement
            && key.beat().await
        {
            return Ok(());
        }

        // The new key precedes the removal of the old one, so that no other process takes over in between.
        let previous = if announcement.ranks.is_empty() {
            announced.take()
        } else {
            let value = serde_json::to_string(&announcement).map_err(Failure::internal)?;
            let key = Candidate::stand(self.cluster.etcd.clone(), RANKS, &value).await?;
            announced.replace((announcement, key))
        };
        if let Some((_, key)) = previous {
            key.resign().await;
        }
        Ok(())
    }
}

fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    let is_changed = *sender.borrow() != value;
    if is_changed {
        sender.send_replace(value);
    }
}

fn update_tasks(tasks: &mut BTreeMap<String, Task>, event: TaskEvent) {
    match event {
        TaskEvent::Added(task) => {
            tasks.insert(task.name.clone(), task);
        }
        TaskEvent::Removed(name) => {
            tasks.remove(&name);
        }
        TaskEvent::Paused(_) | TaskEvent::Resumed(_) | TaskEvent::Disconnected(_) => {}
    }
}

fn decode_queue(keys: &CachedKeys) -> Vec<Place> {
    let mut candidates: Vec<_> = keys.iter().collect();
    candidates.sort_by_key(|key| key.create_revision);
    candidates
        .into_iter()
        .map(|key| Place {
            daemon: String::from_utf8_lossy(&key.value).into_owned(),
            lease: key.lease,
        })
        .collect()
}

fn ranks(config: &Config, tasks: &BTreeMap<String, Task>) -> Ranks {
    tasks
        .values()
        .map(|task| (uri_of_task(&task.info), rank(config, task)))
        .filter(|(_, rank)| *rank > 0)
        .collect()
}

/// Weighs the jobs that a configuration has for a task. `storage.url` counts most, and then the settings that depend on it.
fn rank(config: &Config, task: &Task) -> usize {
    let protects = config.protects(task);
    let weights = [
        (100, protects),
        (40, protects && config.retention.is_some()),
        // Unlike a period, these cannot be taken over from another process.
        (50, protects && config.copy.url.is_some()),
        (50, protects && config.br_backups.is_some()),
        (5, protects && config.has_keep_policy()),
        (
            1,
            config.snapshot_schedule.is_some() || !config.snapshot_interval_of(task).is_zero(),
        ),
        (1, config.snapshot_from_archive_after.is_some()),
        (1, !config.verify_restore_interval_of(task).is_zero()),
    ];
    weights
        .into_iter()
        .filter_map(|(weight, is_set)| is_set.then_some(weight))
        .sum()
}
