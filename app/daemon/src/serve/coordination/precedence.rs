//! Lets the process with the settings for the jobs coordinate, because only the coordinator runs them. Each such process announces its
//! rank under a lease, and a process stays out of the election while it sees a higher rank than its own.

use pitr_authority::election::{BEAT, Candidate};
use pitr_authority::process::host_name;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_foundation::cluster::Cluster;
use tokio::time::sleep;

use crate::config::Config;
use crate::serve::ranks::{Announcement, RANKS};

/// A process skips one reading of the ranks for each this many of them. Otherwise the load on PD would grow with the square of the
/// number of stores.
const RANKS_PER_BEAT: usize = 10;

pub(super) struct Precedence {
    cluster: Cluster,
    config: Config,
    daemon: String,
    host: String,
    /// What PD has, and its key.
    announced: Option<(Announcement, Candidate)>,
    /// The own rank at the last comparison; `None` without a task.
    own: Option<usize>,
    /// The highest rank of the others at the last reading.
    highest: Option<usize>,
    /// The comparisons that still use that reading.
    skipped_readings: usize,
}

impl Precedence {
    pub fn new(config: &Config, cluster: &Cluster, daemon: &str) -> Self {
        Precedence {
            cluster: cluster.clone(),
            config: config.clone(),
            daemon: daemon.to_owned(),
            host: host_name(),
            announced: None,
            own: None,
            highest: None,
            skipped_readings: 0,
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
        self.refresh_highest().await?;
        let (tasks, _) = self.cluster.tasks.list().await?;
        let own = tasks.iter().map(|task| rank(&self.config, task)).max();
        if own != self.own {
            // The tasks have changed, and probably the ranks of the others with them.
            self.own = own;
            self.skipped_readings = 0;
        }

        let protected = tasks.iter().find(|task| self.config.protects(task));
        let announcement = Announcement {
            rank: own.unwrap_or_default(),
            daemon: self.daemon.clone(),
            host: self.host.clone(),
            task: protected.map(|task| task.name.clone()),
        };
        self.announce(announcement).await?;

        // Without a task there are no jobs.
        Ok(own.is_some() && self.highest > own)
    }

    async fn refresh_highest(&mut self) -> Result<(), Failure> {
        if self.skipped_readings > 0 {
            self.skipped_readings -= 1;
            return Ok(());
        }

        let all = Announcement::read_all(&self.cluster).await?;
        let others = all.iter().filter(|other| other.daemon != self.daemon);
        self.highest = others.map(|other| other.rank).max();
        // Only a delay of the jobs is at stake while this process stands for election. If it does not, the log may lack a coordinator.
        if self.highest <= self.own {
            self.skipped_readings = all.len() / RANKS_PER_BEAT;
        }
        Ok(())
    }

    async fn announce(&mut self, announcement: Announcement) -> Result<(), Failure> {
        if let Some((announced, key)) = &mut self.announced
            && *announced == announcement
            && key.beat().await
        {
            return Ok(());
        }

        self.withdraw().await;
        if announcement.rank > 0 {
            let value = serde_json::to_string(&announcement).map_err(Failure::internal)?;
            let key = Candidate::stand(self.cluster.etcd.clone(), RANKS, &value).await?;
            self.announced = Some((announcement, key));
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
        (1, config.snapshot_from_archive_after.is_some()),
        (1, !config.verify_restore_interval_of(task).is_zero()),
    ];
    weights
        .into_iter()
        .filter_map(|(weight, is_set)| is_set.then_some(weight))
        .sum()
}
