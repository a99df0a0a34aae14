//! Lets the process with the settings for the jobs coordinate, because only the coordinator runs them. Each such process announces its
//! rank under a lease, and a process stays out of the election while it sees a higher rank than its own.

use pitr_authority::election::{BEAT, Candidate};
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_foundation::cluster::Cluster;
use tokio::time::sleep;

use crate::config::Config;

/// Lease in hex → the rank and the ID of a process, separated by a space.
const RANKS: &str = "/tikv-pitr/v1/precedence/";

pub(super) struct Precedence {
    cluster: Cluster,
    config: Config,
    daemon: String,
    /// The rank that PD has, and its key.
    announced: Option<(usize, Candidate)>,
}

impl Precedence {
    pub fn new(config: &Config, cluster: &Cluster, daemon: &str) -> Self {
        Precedence {
            cluster: cluster.clone(),
            config: config.clone(),
            daemon: daemon.to_owned(),
            announced: None,
        }
    }

    /// Returns once no other process has a higher rank.
    pub async fn wait_for_turn(&mut self) {
        while self.is_outranked().await {
            sleep(BEAT).await;
        }
    }

    /// Returns once another process has a higher rank.
    pub async fn wait_until_outranked(&mut self) {
        loop {
            sleep(BEAT).await;
            if self.is_outranked().await {
                tracing::info!("leaving the coordination to a process with settings for more jobs");
                return;
            }
        }
    }

    /// Removes the announcement, so that others need not wait for its lease.
    pub async fn withdraw(&mut self) {
        if let Some((_, key)) = self.announced.take() {
            key.resign().await;
        }
    }

    /// In doubt the answer is no: the log needs a coordinator more than the jobs need their settings.
    async fn is_outranked(&mut self) -> bool {
        self.compare().await.unwrap_or_else(|failure| {
            tracing::debug!(reason = failure.one_line(), "cannot compare the ranks");
            false
        })
    }

    async fn compare(&mut self) -> Result<bool, Failure> {
        // Before the tasks, so that a new task which has raised another's rank raises this one too.
        let (ranks, _) = self.cluster.etcd.get_prefix(RANKS.as_bytes()).await?;
        let (tasks, _) = self.cluster.tasks.list().await?;
        let own = tasks.iter().map(|task| rank(&self.config, task)).max();
        self.announce(own.unwrap_or_default()).await?;

        let rank_of_other = |value: &[u8]| {
            let (rank, daemon) = std::str::from_utf8(value).ok()?.split_once(' ')?;
            rank.parse::<usize>().ok().filter(|_| daemon != self.daemon)
        };
        let highest = ranks
            .iter()
            .filter_map(|key| rank_of_other(&key.value))
            .max();
        // Without a task there are no jobs.
        Ok(own.is_some() && highest > own)
    }

    async fn announce(&mut self, rank: usize) -> Result<(), Failure> {
        if let Some((announced, key)) = &mut self.announced
            && *announced == rank
            && key.beat().await
        {
            return Ok(());
        }

        self.withdraw().await;
        if rank > 0 {
            let value = format!("{rank} {}", self.daemon);
            let key = Candidate::stand(self.cluster.etcd.clone(), RANKS, &value).await?;
            self.announced = Some((rank, key));
        }
        Ok(())
    }
}

/// Weighs the jobs that a configuration has for a task. `storage.url` counts most, and then the settings that depend on it.
fn rank(config: &Config, task: &Task) -> usize {
    let protects = config.protects(task);
    let weights = [
        (100, protects),
        (40, protects && config.retention.is_some()),
        (10, protects && config.copy.url.is_some()),
        (10, protects && config.br_backups.is_some()),
        (
            1,
            config.snapshot_schedule.is_some() || !config.snapshot_interval_of(task).is_zero(),
        ),
        (1, config.base_make_after.is_some()),
        (1, !config.verify_restore_interval_of(task).is_zero()),
    ];
    weights
        .into_iter()
        .filter_map(|(weight, is_set)| is_set.then_some(weight))
        .sum()
}
