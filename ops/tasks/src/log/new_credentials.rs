//! Gives a running task other credentials or master keys for the same storage. The registration is changed in place, so the task keeps its
//! checkpoint. Sidecars continue from there by themselves, and TiKV's own log is [reloaded by the coordinator](pitr_coordinator::renewal).

use std::time::Duration;

use pitr_authority::election::COORDINATORS;
use pitr_authority::{AuthorityError, archive_identity};
use pitr_buckets::storage::url_of_task;
use pitr_catalog::upgrade;
use pitr_cluster::tasks::Task;
use pitr_coordinator::leadership::PauseCause;
use pitr_coordinator::renewal::PAUSE_MESSAGE;
use pitr_encryption::{rotation, sharing};
use pitr_failure::{Code, Failure, NextCommand, advice, command};
use pitr_proto::backup::StorageBackend;
use pitr_storage::cloud::{CloudAccess, has_credentials, without_credentials, without_login};
use pitr_storage::{Location, SharedStorage};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::source::Source;
use pitr_tikv::tikv_version;
use tokio::time::{Instant, sleep};

use super::notes::Note;
use super::start::{self, Destination, Request, Started};
use super::{already_running, require_safe_change};
use crate::preflight::{
    Command, Preflight, STABLE_TIKV, hazards, own_log_backup, storage_contract,
};

/// The code of [`require_same_keys`]. Separate credentials may be intended, so `status` distinguishes it from other problems of the settings.
pub(crate) const OTHER_CREDENTIALS: Code = Code::BadStorageUrl;

/// How long `log start` waits for the coordinator to end the pause.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A change of a running task.
pub struct Renewal {
    current: Task,
    /// The revision of its registration.
    registered: i64,
    renewed: Task,
}

impl Renewal {
    /// The change that `serve` wants. Only credentials change, and a configuration without any does not remove those of the task.
    ///
    /// Master keys need `log start`: `serve` may have a key file that the stores lack.
    pub fn of_configuration(
        task: &Task,
        registered: i64,
        request: &Request,
    ) -> Result<Option<Self>, Failure> {
        let current = storage_of(task);
        let mut given = without_login(request.storage_url.location()?.to_backend()?);
        if request.sends_credentials {
            start::send_credentials(&request.clouds, &mut given)?;
        }

        let mut renewed = task.clone();
        if has_credentials(&given) && request.stores_credentials(Some(&current)) {
            renewed.info.storage = Some(with_credentials(current, &given)?);
        }
        Ok((renewed != *task).then(|| Renewal {
            current: task.clone(),
            registered,
            renewed,
        }))
    }

    /// The change that `log start` asks for, if that is all that it asks for.
    pub(super) async fn of_request(
        cluster: &Cluster,
        request: &Request,
        storage: &StorageBackend,
    ) -> Result<Option<Self>, Failure> {
        let found = cluster.tasks.find(&request.task).await?;
        let Some((current, registered)) = found.filter(|_| request.end.is_none()) else {
            return Ok(None);
        };
        let mut renewed = current.clone();
        renewed.ranges.clone_from(&request.ranges);
        if let Some(keys) = request.security_config()? {
            renewed.info.security_config = Some(keys);
        }
        let has_other_keys = renewed.info.security_config != current.info.security_config;

        // Nothing shows that the stores have credentials of their own.
        let keeps_credentials =
            !has_credentials(storage) && (has_other_keys || request.source == Source::Builtin);
        let storage = if keeps_credentials {
            with_credentials(storage.clone(), &storage_of(&current))?
        } else {
            storage.clone()
        };
        let is_unchanged = already_running::has_backend(&current, &storage) && !has_other_keys;
        renewed.info.storage = Some(storage);
        // A log becomes encrypted only by a restart: sidecars that have not noticed the change would go on in plaintext.
        if is_unchanged || !renewed.continues(&current) {
            return Ok(None);
        }
        Ok(Some(Renewal {
            current,
            registered,
            renewed,
        }))
    }

    /// The storage with the new credentials.
    pub fn storage(&self) -> StorageBackend {
        storage_of(&self.renewed)
    }

    /// Returns whether a task without credentials should stay so, because the stores may have their own.
    ///
    /// It gets permanent ones on request. It gets others only once a store has failed: they would expire, or reach PD unasked.
    pub async fn is_premature(
        &self,
        cluster: &Cluster,
        request: &Request,
    ) -> Result<bool, Failure> {
        let is_requested = request.sends_credentials && !is_temporary(&self.storage());
        if is_requested || has_credentials(&storage_of(&self.current)) {
            return Ok(false);
        }
        let errors = cluster.tasks.last_errors(&self.current.name).await?;
        let is_needed = !errors.is_empty()
            && (request.sends_credentials
                || own_log_backup::detect_source(cluster).await? == Source::Builtin);
        Ok(!is_needed)
    }

    /// Returns whether the storage refuses the credentials that the task has now.
    pub async fn is_current_refused(&self, clouds: &CloudAccess) -> Result<bool, Failure> {
        let current = storage_of(&self.current);
        if !has_credentials(&current) {
            return Ok(false);
        }
        match storage_contract::require_writable(&open_as_store(&current, clouds)?).await {
            Ok(()) => Ok(false),
            Err(failure) if failure.code == Code::StorageDenied => Ok(true),
            Err(failure) => Err(failure),
        }
    }

    /// Changes the task, once the new credentials were seen to do what the log needs.
    pub async fn apply(&self, cluster: &Cluster, request: &Request) -> Result<(), Failure> {
        let is_own_log = is_written_by_tikv(cluster, request).await?;
        self.require_safe(cluster, request, is_own_log).await?;
        if is_own_log {
            self.require_coordinator(cluster).await?;
        }
        self.keep_permanent_credentials(&request.clouds).await?;

        let storage = request
            .clouds
            .open_archive(&Location::from_backend(&self.storage())?)?;
        let found = archive_identity::cluster_of(&storage).await?;
        let own = cluster.pd.cluster_id();
        if found != own {
            let uri = storage.uri();
            return Err(AuthorityError::OtherCluster { uri, found, own }.into());
        }
        storage_contract::require_writable(&storage).await?;
        if self.renewed.info.security_config != self.current.info.security_config {
            let keys = request.storage_url.keys();
            rotation::check(&storage, keys).await?;
            rotation::enroll(&storage, keys).await?;
            if is_own_log {
                sharing::share_key_files(&storage, keys).await?;
            }
        }
        self.write(cluster, is_own_log).await
    }

    /// [`Renewal::apply`] for `log start`, which returns only when the stores write again.
    pub(super) async fn run(
        mut self,
        cluster: &Cluster,
        request: &Request,
        destination: &Destination,
    ) -> Result<Started, Failure> {
        self.apply(cluster, request).await?;

        let name = &self.renewed.name;
        let has_switched = || async {
            let pause = cluster.tasks.pause_value(name).await?;
            Ok(pause.is_none_or(|value| Pause::decode(&value).cause() != PauseCause::Renewal))
        };
        if !wait_until(has_switched).await? {
            let what = format!(
                "task {name:?} has the new credentials, but no coordinator has resumed it yet"
            );
            return Err(Failure::new(Code::NotReady, what)
                .effect("the log is paused, and continues without a gap when `serve` resumes it")
                .action(advice![
                    "check that `serve` is running: ",
                    command!["status", Cluster]
                ]));
        }
        self.renewed.paused = cluster.tasks.pause_value(name).await?.is_some();

        let mut notes = destination.notes.clone();
        notes.push(Note::NewCredentials);
        Ok(already_running::running(
            self.renewed,
            destination.storage.uri(),
            notes,
        ))
    }

    async fn require_coordinator(&self, cluster: &Cluster) -> Result<(), Failure> {
        if has_coordinator(cluster).await? {
            // It would not know how to end the pause.
            return upgrade::refuse_older_serve(cluster).await;
        }
        let name = &self.current.name;
        let what =
            format!("task {name:?} cannot get new credentials, because no `serve` is running");
        Err(Failure::new(Code::NotReady, what)
            .effect("nothing was changed")
            .action(advice![
                "start `serve`; or run ",
                NextCommand::log_stop(name),
                ", then run this command again, which continues the archive"
            ]))
    }

    async fn require_safe(
        &self,
        cluster: &Cluster,
        request: &Request,
        is_own_log: bool,
    ) -> Result<(), Failure> {
        require_safe_change(cluster, &self.current, &request.exceptions).await?;
        let mut preflight = Preflight::new(Command::LogStart, request.exceptions.clone());
        let key = self.renewed.info.security_config.as_ref();
        let safe = hazards::refuse_unsafe_key(cluster, request.source, key).await;
        preflight.require(&STABLE_TIKV, safe)?;
        if is_own_log {
            let stores = cluster.tikv_stores().await?;
            let usable = tikv_version::refuse_ignored_credentials(&stores, &self.storage());
            preflight.require(&STABLE_TIKV, usable)?;
        }
        Ok(())
    }

    async fn keep_permanent_credentials(&self, clouds: &CloudAccess) -> Result<(), Failure> {
        let current = storage_of(&self.current);
        let would_expire =
            has_credentials(&current) && !is_temporary(&current) && is_temporary(&self.storage());
        if !would_expire || self.is_current_refused(clouds).await? {
            return Ok(());
        }
        let name = &self.current.name;
        let what = format!(
            "task {name:?} has permanent credentials that work, and the new ones would expire"
        );
        Err(Failure::new(Code::BadStorageUrl, what)
            .at(url_of_task(&self.current.info))
            .effect("the task keeps its credentials")
            .action("use permanent credentials, or revoke those of the task first"))
    }

    async fn write(&self, cluster: &Cluster, is_own_log: bool) -> Result<(), Failure> {
        let pause = cluster
            .tasks
            .pause_with_revision(&self.renewed.name)
            .await?;
        let paused = pause.as_ref().map_or(0, |(_, revision)| *revision);
        // A pause that waits for a person, or for the end of a lag, stays.
        let may_resume = pause.is_none_or(|(value, _)| {
            let cause = Pause::decode(&value).cause();
            matches!(cause, PauseCause::TemporaryFailure | PauseCause::Renewal)
        });
        let own_pause = (is_own_log && may_resume)
            .then(|| Pause::by_failure(PAUSE_MESSAGE).encode())
            .transpose()
            .map_err(Failure::internal)?;
        let renewing = cluster
            .tasks
            .renew(&self.renewed, self.registered, paused, own_pause);
        Ok(renewing.await?)
    }
}

/// Fails if `serve` has other keys than the task, and may not store them in PD. Whoever rotates them would revoke those of the task.
pub fn require_same_keys(task: &Task, request: &Request) -> Result<(), Failure> {
    let current = storage_of(task);
    let mut own = request.storage_url.location()?.to_backend()?;
    if request.sends_credentials || has_credentials(&own) || !has_credentials(&current) {
        return Ok(());
    }
    let has_keys = request.clouds.lend_keys(&mut own).is_ok() && has_credentials(&own);
    if !has_keys || with_credentials(current.clone(), &own)? == current {
        return Ok(());
    }
    let what = "the task has other credentials than this process";
    Err(Failure::new(OTHER_CREDENTIALS, what).action(
        "before you revoke those of the task, restart `serve` with `--send-credentials-to-tikv`",
    ))
}

/// Returns `storage` with the credentials of `source`, which is the same place.
pub(super) fn with_credentials(
    storage: StorageBackend,
    source: &StorageBackend,
) -> Result<StorageBackend, Failure> {
    let source = Location::from_backend(source)?;
    let lender = CloudAccess::default().with_credentials_of(Some(&source));
    Ok(lender.complete(without_credentials(storage)))
}

fn storage_of(task: &Task) -> StorageBackend {
    task.info.storage.clone().unwrap_or_default()
}

fn is_temporary(storage: &StorageBackend) -> bool {
    matches!(Location::from_backend(storage), Ok(Location::Cloud(place)) if place.temporary_keys().is_some())
}

/// Opens an archive with only the credentials that its description has.
fn open_as_store(storage: &StorageBackend, clouds: &CloudAccess) -> Result<SharedStorage, Failure> {
    let mut without_keys = CloudAccess::default();
    without_keys.network = clouds.network.clone();
    without_keys.s3_region.clone_from(&clouds.s3_region);
    Ok(without_keys.open_archive(&Location::from_backend(storage)?)?)
}

/// Whatever `--source` says, a TiKV whose own log backup is on loads each registration.
async fn is_written_by_tikv(cluster: &Cluster, request: &Request) -> Result<bool, Failure> {
    Ok(request.source == Source::Builtin
        || own_log_backup::detect_source(cluster).await? == Source::Builtin)
}

async fn has_coordinator(cluster: &Cluster) -> Result<bool, Failure> {
    let (candidates, _) = cluster.etcd.get_prefix(COORDINATORS.as_bytes()).await?;
    Ok(!candidates.is_empty())
}

/// Returns false after [`COORDINATOR_TIMEOUT`].
async fn wait_until<F>(condition: impl Fn() -> F) -> Result<bool, Failure>
where
    F: Future<Output = Result<bool, Failure>>,
{
    let deadline = Instant::now() + COORDINATOR_TIMEOUT;
    while !condition().await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}
