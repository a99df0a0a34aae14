//! Decides when an archive is [migrated](pitr_archive::catalog::migrate). Programs of format 1 refuse it from then on, so none of them may
//! still be writing its log.

use std::collections::HashSet;
use std::time::Duration;

use pitr_archive::Archive;
use pitr_archive::catalog::migrate;
use pitr_authority::election::COORDINATORS;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::FORMAT;
use pitr_notation::time;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::members::{self, Member};
use tokio::time::Instant;

/// A coordinator gives up its claim when its task is stopped, but also when it hands over to another one.
const IDLE_AFTER_RELEASE: Duration = Duration::from_secs(10 * 60);
/// A claim that was never given up belongs to a lost cluster, or to a paused task.
const IDLE_WITHOUT_RELEASE: Duration = Duration::from_secs(7 * 24 * 3600);

/// A sidecar that is absent may come back with its old version. One that stays away is taken to be gone.
const ABSENT_SIDECAR_WAIT: Duration = Duration::from_secs(3600);

/// The migration of the archive of a task, as its coordinator attempts it.
#[derive(Default)]
pub struct Migration {
    /// Since when the only obstacle has been a store without a sidecar, or a process of an unknown version.
    incomplete_since: Option<Instant>,
}

impl Migration {
    /// Returns false if it has to wait for an older `serve`.
    pub async fn attempt(&mut self, cluster: &Cluster, archive: &Archive) -> Result<bool, Failure> {
        if archive.catalog().is_outdated() && self.must_wait(cluster, archive).await? {
            return Ok(false);
        }
        run(archive).await?;
        Ok(true)
    }

    async fn must_wait(&mut self, cluster: &Cluster, archive: &Archive) -> Result<bool, Failure> {
        let running = running(cluster).await?;
        if describe_older(&running).is_some() {
            self.incomplete_since = None;
            return Ok(true);
        }

        if !lacks_sidecar(cluster, archive).await?
            && !has_unknown_candidate(cluster, &running).await?
        {
            return Ok(false);
        }
        Ok(self
            .incomplete_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            < ABSENT_SIDECAR_WAIT)
    }
}

/// Describes a running `serve` that cannot read an archive. As a coordinator, it would record no change that bypasses the log.
pub async fn locked_out(cluster: &Cluster, archive: &Archive) -> Result<Option<String>, Failure> {
    if archive.catalog().is_outdated() || archive.catalog().generation == 0 {
        return Ok(None);
    }
    Ok(describe_older(&running(cluster).await?))
}

/// Says why an archive is not migrated yet, and what to do; `None` if it has the current format.
pub async fn pending(cluster: &Cluster, archive: &Archive) -> Result<Option<String>, Failure> {
    if !archive.catalog().is_outdated() {
        return Ok(None);
    }
    let why = match describe_older(&running(cluster).await?) {
        Some(process) => format!(", because {process} has an older version: upgrade it"),
        None if lacks_sidecar(cluster, archive).await? => {
            ". `serve` does that once every store has its sidecar, or after an hour".to_owned()
        }
        None => {
            ". `serve` does that within a minute; if this lasts, its log has the cause".to_owned()
        }
    };
    Ok(Some(format!(
        "the archive is not migrated to format {FORMAT} yet{why}"
    )))
}

/// Migrates an archive for a command that must write, unless a task is using it. Returns whether it has the current format.
pub async fn unless_in_use(archive: &Archive) -> Result<bool, Failure> {
    if !archive.catalog().is_outdated() {
        return Ok(true);
    }

    // The caller may have opened it hours ago.
    let current = Archive::open(archive.storage().clone(), archive.env().clone()).await?;
    if current.catalog().is_outdated() && is_in_use(&current) {
        return Ok(false);
    }
    run(&current).await?;
    Ok(true)
}

/// Like [`unless_in_use`], for a change that an older program would misread.
pub async fn require(archive: &Archive) -> Result<(), Failure> {
    if unless_in_use(archive).await? {
        return Ok(());
    }
    let what = "the archive is not migrated yet, and an older `serve` may be using it";
    Err(Failure::new(Code::UpgradeUnfinished, what).at(&archive.info.uri))
}

/// Fails while a `serve` runs that would refuse an archive of the current format.
pub async fn refuse_older_serve(cluster: &Cluster) -> Result<(), Failure> {
    let Some(process) = describe_older(&running(cluster).await?) else {
        return Ok(());
    };
    let what = format!("{process} has an older version, which cannot write this archive");
    Err(Failure::new(Code::UpgradeUnfinished, what))
}

async fn run(archive: &Archive) -> Result<(), Failure> {
    let clock = archive.env().clock.as_ref();
    Box::pin(migrate(archive.storage().as_ref(), clock)).await?;
    Ok(())
}

/// Commands do not need a cluster, so the claim stands in for the task.
fn is_in_use(archive: &Archive) -> bool {
    let Some(claim) = archive.claim().filter(|_| archive.catalog().copy.is_none()) else {
        return false;
    };
    let last_progress = claim
        .checkpoint
        .max(archive.info.log_max.unwrap_or_default());
    let limit = if claim.released {
        IDLE_AFTER_RELEASE
    } else {
        IDLE_WITHOUT_RELEASE
    };
    archive.closed_at().is_none() && time::lag(time::local_now(), last_progress) < limit
}

async fn lacks_sidecar(cluster: &Cluster, archive: &Archive) -> Result<bool, Failure> {
    let has_sidecars = archive.claim().is_none_or(|claim| !claim.by_stores);
    let stores = members::stores(cluster).await?;
    Ok(has_sidecars && stores.iter().any(|store| store.sidecar.is_none()))
}

/// Returns whether a candidate for coordinator has not said which formats it can write.
async fn has_unknown_candidate(cluster: &Cluster, running: &[Member]) -> Result<bool, Failure> {
    let (candidates, _) = cluster.etcd.get_prefix(COORDINATORS.as_bytes()).await?;
    let known: HashSet<_> = running.iter().map(|it| it.daemon.as_bytes()).collect();
    Ok(candidates.iter().any(|it| !known.contains(&it.value[..])))
}

async fn running(cluster: &Cluster) -> Result<Vec<Member>, Failure> {
    let stores = members::stores(cluster).await?;
    let mut running = members::coordinators(&cluster.etcd).await?;
    running.extend(stores.into_iter().filter_map(|store| store.sidecar));
    Ok(running)
}

fn describe_older(running: &[Member]) -> Option<String> {
    let older = running
        .iter()
        .find(|member| member.archive_format < FORMAT)?;
    Some(format!("the `serve` on host {}", older.host))
}
