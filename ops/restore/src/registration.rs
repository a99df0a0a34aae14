//! Lets a restore and the logs of its target know of each other, because no log has what is ingested.
//!
//! The restore writes its key first and looks for tasks then; `log start` looks for such keys, and registers its task
//! under the condition that none was written since. So one of the two sees the other. Tools of others register
//! without that condition, therefore each ingest asks again, in one call that also proves that the key was there all
//! the time.
//!
//! A restore of one volume next to live data goes into keys that a log may cover: that log is informed first
//! ([`super::ingest_notes`]). The removal of such a volume is registered in the same way.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use pitr_authority::process::{ProcessName, host_name};
use pitr_catalog::ingest_notes::{NotedLog, end_notes_of, inform_logs};
use pitr_cluster::etcd::compare;
use pitr_cluster::tasks::imports::{self, RestoreKey};
use pitr_cluster::tasks::{Task, keys};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::{EncodedRange, Ts};
use pitr_proto::etcdserverpb::{Compare, RequestOp};
use pitr_tikv::cluster::Cluster;
use tokio::sync::OnceCell;
use uuid::Uuid;

use super::identity::Identity;
use super::last::LastRestore;
use super::volume_restore::{VolumeOrigin, VolumeRestore};

/// A restore that others see in the target's PD.
pub struct Registration {
    cluster: Cluster,
    restore: RegisteredRestore,
    /// `None` in a worker, which writes under the key of its command.
    key: Option<RestoreKey>,
    /// These hold while the key exists and nothing else is imported.
    alone: [Compare; 3],
    /// The revision of PD's etcd at which no task covered the target.
    checked_revision: AtomicI64,
    /// What PD has of the restore since its first write, and the logs that know of it.
    begun: OnceCell<(LastRestore, Vec<NotedLog>)>,
    /// Under which name it is registered.
    name: String,
}

/// What others have to know of a restore.
pub struct RegisteredRestore {
    /// The archive, without credentials.
    pub archive: String,
    /// Up to this, inclusive.
    pub restored: Ts,
    /// Into these ranges.
    pub ranges: Vec<EncodedRange>,
    /// Set if one volume is restored next to live data.
    pub volume: Option<VolumeRestore>,
    /// How the names of all begin that may work on this restore; `None` = it is done by one process.
    pub shared_name: Option<String>,
}

impl Registration {
    /// Whether other keys of the target are in use.
    pub fn is_beside_live_data(&self) -> bool {
        self.restore.volume.is_some()
    }

    /// Registers a restore if nothing else is imported and no log covers its ranges.
    pub async fn enter(cluster: &Cluster, restore: RegisteredRestore) -> Result<Self, Failure> {
        let shared = restore.shared_name.as_deref();
        let name = format!(
            "{}{}-{}",
            shared.unwrap_or(imports::OWN_NAME),
            host_name(),
            Uuid::new_v4()
        );
        let key = RestoreKey::write(cluster.etcd.clone(), shared.unwrap_or(&name), &name)
            .await?
            .map_err(|other| import_running(&other))?;
        let registration = Registration {
            cluster: cluster.clone(),
            restore,
            alone: key.alone(),
            key: Some(key),
            checked_revision: AtomicI64::new(0),
            begun: OnceCell::new(),
            name,
        };
        match registration.refuse_logs().await {
            Ok(()) => Ok(registration),
            Err(failure) => {
                registration.leave().await;
                Err(failure)
            }
        }
    }

    /// Lets a worker write for as long as the command that has registered the restore as `name` may.
    pub(super) async fn join(
        cluster: &Cluster,
        restore: &Identity,
        name: &str,
    ) -> Result<Self, Failure> {
        let shared = restore.subject.registered_name();
        let Some(alone) = imports::conditions_of(&cluster.etcd, &shared, name).await? else {
            let what = "the command is not registered for the restore into this cluster";
            return Err(Failure::new(Code::NoUnfinishedRestore, what));
        };
        let registration = Registration {
            cluster: cluster.clone(),
            restore: RegisteredRestore {
                archive: restore.archive.clone(),
                restored: restore.restored(),
                ranges: restore.target_ranges(),
                volume: None,
                shared_name: Some(shared),
            },
            key: None,
            alone,
            checked_revision: AtomicI64::new(0),
            begun: OnceCell::new(),
            name: name.to_owned(),
        };
        registration.refuse_logs().await?;
        Ok(registration)
    }

    /// The name under which it is registered.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns conditions that hold while the restore is registered, and nothing else is imported.
    pub(super) fn conditions(&self) -> Vec<Compare> {
        self.alone.to_vec()
    }

    /// The lease that ends with this process; 0 in a worker.
    pub fn lease(&self) -> i64 {
        self.key.as_ref().map_or(0, RestoreKey::lease)
    }

    /// The ranges that are restored.
    pub fn ranges(&self) -> &[EncodedRange] {
        &self.restore.ranges
    }

    /// The ranges that have to be empty before the first write. Those of a shared restore were looked at when it was begun.
    pub fn ranges_to_be_empty(&self) -> &[EncodedRange] {
        let volume = self.restore.volume.as_ref();
        if self.restore.shared_name.is_some() || volume.is_some_and(|volume| volume.is_resumed) {
            &[]
        } else {
            &self.restore.ranges
        }
    }

    /// Makes sure that files may be ingested now. The first time it leaves a note in PD that the restore has begun.
    pub async fn may_write(&self) -> Result<(), Failure> {
        if self.key.is_some() {
            self.begun
                .get_or_try_init(async || self.begin().await)
                .await?;
        }
        self.confirm().await
    }

    async fn begin(&self) -> Result<(LastRestore, Vec<NotedLog>), Failure> {
        let began = self.cluster.now().await?;
        let last = self.begun_at(began);
        let logs = match &self.restore.volume {
            Some(volume) => {
                self.mark_incomplete(volume).await?;
                self.inform_logs(volume, began).await?
            }
            None => Vec::new(),
        };
        // `log start` refuses an archive that was begun before a restore, unless it has a note of it.
        self.write_if_alone(last.puts()).await?;
        Ok((last, logs))
    }

    fn begun_at(&self, began: Ts) -> LastRestore {
        let volume = self.restore.volume.as_ref();
        LastRestore {
            archive: self.restore.archive.clone(),
            restored_ts: self.restore.restored.get(),
            began_ts: began.get(),
            ended: false,
            volume: volume.map(|volume| volume.rename.to.clone()),
        }
    }

    /// Notes in PD that the volume is not whole, so that its restore can be resumed, and its removal repeated.
    async fn mark_incomplete(&self, volume: &VolumeRestore) -> Result<(), Failure> {
        self.write_origin(volume, None).await
    }

    async fn inform_logs(
        &self,
        volume: &VolumeRestore,
        began: Ts,
    ) -> Result<Vec<NotedLog>, Failure> {
        let (tasks, revision) = self.cluster.tasks.list().await?;
        let (clouds, keys) = (&volume.clouds, volume.rename.target());
        let logs = inform_logs(&tasks, clouds, keys, began, &self.name).await?;
        self.checked_revision.store(revision, Relaxed);
        Ok(logs)
    }

    /// Removes the restored volume by running `remove`, and forgets where it came from.
    pub async fn remove_volume(
        &self,
        remove: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let Some(volume) = &self.restore.volume else {
            return Ok(());
        };
        let began = self.cluster.now().await?;
        let logs = self.inform_logs(volume, began).await?;
        self.mark_incomplete(volume).await?;
        // No log has the removal: `log start` refuses an archive that was begun before it, unless it has a note.
        let last = self.begun_at(began);
        self.write_if_alone(last.puts()).await?;
        remove.await?;
        let now = self.cluster.now().await?;
        let ended = true;
        self.write_if_alone(LastRestore { ended, ..last }.puts())
            .await?;
        end_notes_of(&logs, &volume.rename.target(), now).await?;
        VolumeOrigin::forget(&self.cluster, &volume.rename.to).await
    }

    /// Refuses to resume the restore of a volume that clients have written to since.
    pub async fn refuse_changed_volume(&self) -> Result<(), Failure> {
        match &self.restore.volume {
            Some(volume) => {
                let restored = self.restore.restored;
                volume.refuse_changed(&self.cluster, restored).await
            }
            None => Ok(()),
        }
    }

    /// Fails if the restore was forgotten meanwhile, or is no longer alone: nothing may be written then.
    pub async fn confirm(&self) -> Result<(), Failure> {
        let checked_revision = self.checked_revision.load(Relaxed);
        let mut conditions = self.alone.to_vec();
        conditions.push(compare::none_written_after(keys::INFO, checked_revision));
        let asked = self.cluster.etcd.txn(conditions, Vec::new());
        if asked.await?.succeeded {
            return Ok(());
        }
        self.write_if_alone(Vec::new()).await?;
        self.refuse_logs().await
    }

    /// Notes in PD, and in the archives of informed logs, that everything was written. `volume_id`: that of the volume, if one
    /// was restored.
    pub async fn complete(&self, volume_id: Option<String>) {
        if let Some((begun, logs)) = self.begun.get()
            && let Err(failure) = self.note_end(begun, logs, volume_id).await
        {
            tracing::warn!(
                reason = failure.one_line(),
                "cannot record the end of the restore in PD or in an archive"
            );
        }
    }

    /// Lets other restores and logs begin.
    pub async fn leave(self) {
        if let Some(key) = self.key {
            key.remove().await;
        }
    }

    async fn note_end(
        &self,
        begun: &LastRestore,
        logs: &[NotedLog],
        volume_id: Option<String>,
    ) -> Result<(), Failure> {
        let last = LastRestore {
            ended: true,
            ..begun.clone()
        };
        self.write_if_alone(last.puts()).await?;
        if let Some(volume) = &self.restore.volume {
            let now = self.cluster.now().await?;
            end_notes_of(logs, &volume.rename.target(), now).await?;
            let whole = Some(volume_id.unwrap_or_default());
            self.write_origin(volume, whole).await?;
        }
        Ok(())
    }

    async fn write_origin(
        &self,
        volume: &VolumeRestore,
        whole: Option<String>,
    ) -> Result<(), Failure> {
        let origin = VolumeOrigin {
            archive: self.restore.archive.clone(),
            from: volume.rename.from.clone(),
            restored_ts: self.restore.restored.get(),
            restore: self.name.clone(),
            process: ProcessName::own(),
            whole,
            identity: volume.identity.clone(),
            completion: None,
        };
        self.write_if_alone(vec![origin.put(&volume.rename.to)])
            .await
    }

    async fn write_if_alone(&self, operations: Vec<RequestOp>) -> Result<(), Failure> {
        let alone = self.alone.to_vec();
        if self.cluster.etcd.txn(alone, operations).await?.succeeded {
            return Ok(());
        }
        let what = "the restore no longer has exclusive access: another import has started, or its lease in the target's PD \
         expired, so an import or a log may have started";
        Err(Failure::new(Code::ImportRunning, what))
    }

    async fn refuse_logs(&self) -> Result<(), Failure> {
        let is_informed = |task: &Task| match (&self.restore.volume, self.begun.get()) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(_), Some((_, logs))) => logs.iter().any(|log| log.task == task.name),
        };
        let revision = refuse_logs_but(&self.cluster, &self.restore.ranges, is_informed).await?;
        self.checked_revision.store(revision, Relaxed);
        Ok(())
    }
}

/// Refuses a target while anything is imported into it; the revision at which nothing was.
pub async fn refuse_imports(cluster: &Cluster) -> Result<i64, Failure> {
    refuse_imports_but(cluster, |_| false).await
}

/// [`refuse_imports`] that accepts those who work on the same restore.
pub async fn refuse_imports_but(
    cluster: &Cluster,
    is_helper: impl Fn(&str) -> bool,
) -> Result<i64, Failure> {
    let (running, revision) = imports::running(&cluster.etcd).await?;
    match running.iter().find(|key| !is_helper(key)) {
        None => Ok(revision),
        Some(key) => Err(import_running(key)),
    }
}

/// Refuses a target that a log covers; the revision at which none did.
pub async fn refuse_logs(cluster: &Cluster, ranges: &[EncodedRange]) -> Result<i64, Failure> {
    refuse_logs_but(cluster, ranges, |_| false).await
}

async fn refuse_logs_but(
    cluster: &Cluster,
    ranges: &[EncodedRange],
    is_informed: impl Fn(&Task) -> bool,
) -> Result<i64, Failure> {
    let (tasks, revision) = cluster.tasks.list().await?;
    match tasks
        .iter()
        .find(|task| task.logs_any_of(ranges) && !is_informed(task))
    {
        None => Ok(revision),
        Some(task) => Err(Failure::new(
            Code::TargetIsLogged,
            format!("the log {:?} covers the target", task.name),
        )
        .effect("nothing was written")),
    }
}

fn import_running(key: &str) -> Failure {
    if key.starts_with(&imports::key_of(imports::STANDBY_NAME)) {
        return Failure::new(Code::ImportRunning, "the cluster is a standby")
            .effect("nothing was written")
            .action(advice![
                "to use it instead of its source, run ",
                command!["standby promote", Cluster],
                " first. Otherwise specify the PD of another cluster"
            ]);
    }
    Failure::new(Code::ImportRunning, "an import or a restore is running")
        .at(key)
        .effect("nothing was written")
}
