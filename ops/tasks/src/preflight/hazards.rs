//! Decides which rows of the [version table](super::tikv_version::table) make a task unsafe. That depends on its key, and on who writes
//! the log of each store. A registration does not name its writer: every TiKV whose own log backup is on loads every task.

use std::fmt;

use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure};
use pitr_proto::backup::StreamBackupTaskSecurityConfig;
use pitr_proto::backup::stream_backup_task_security_config::Encryption;
use pitr_proto::encryptionpb::master_key::Backend;
use pitr_proto::metapb::Store;
use pitr_tikv::cluster::{Cluster, members};
use pitr_tikv::source::Source;
use pitr_tikv::tikv_version::refuse;
use pitr_tikv::tikv_version::table::{CAPTURE_ABORTS, IGNORES_LOG_KEY, KMS_ABORTS, Limitation};
use schemars::JsonSchema;
use serde::Serialize;

use super::own_log_backup;

const USE_SIDECARS: &str = "let sidecars write the log (`log-backup.enable = false` in every TiKV, and `serve --store-address` next to each)";
const LEAVE_RUNNING_KMS_TASK: &str = "Restart the TiKVs one at a time with `log-backup.enable = false`. Then the task can be paused or stopped \
    safely, or sidecars can continue it with the same key (`serve --store-address`). See docs/guides/encryption.md";
const LEAVE_PAUSED_KMS_TASK: &str = "A paused task can be stopped safely: add a key file with `tikv-pitr key add`, run `tikv-pitr log stop`, and \
    start `serve` with that file, which continues the archive. See docs/guides/encryption.md";
/// Our own check of a key cannot show that this is missing: it makes no such call, and has other credentials.
const GOOGLE_PERMISSION: &str = "; its flushes also fail unless it has the permission `cloudkms.locations.generateRandomBytes` on the location of the key";

/// A way in which a task can crash a store or expose data, although its log advances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Hazard {
    /// A name from the table of TiKV versions, `raw_writes` or `plaintext_written`.
    pub name: &'static str,
    /// What can happen or has happened, and where.
    pub what: String,
    /// What to do.
    pub action: String,
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.what, self.action)
    }
}

/// Refuses a key that a store would ignore, or that could abort it.
pub async fn refuse_unsafe_key(
    cluster: &Cluster,
    source: Source,
    key: Option<&StreamBackupTaskSecurityConfig>,
) -> Result<(), Failure> {
    let limitations = limitations_of_key(key);
    let mut stores = affected_stores(cluster, &limitations).await?;
    if source != Source::Builtin {
        stores = Writers::read(cluster, stores).await?.tikv;
    }
    limitations.into_iter().try_for_each(|limitation| {
        refuse(&stores, limitation, Code::UnsafeTikvVersion).map_err(|mut failure| {
            if *limitation == KMS_ABORTS && key.is_some_and(uses_google_kms) {
                failure.what.push_str(GOOGLE_PERMISSION);
            }
            failure.action(format!(
                "{}. To start anyway, add `--allow-unsafe-version`",
                alternatives(limitation)
            ))
        })
    })
}

/// Returns the hazards of a registered task on the current stores.
pub async fn of_task(cluster: &Cluster, task: &Task) -> Result<Vec<Hazard>, Failure> {
    let mut limitations = limitations_of_key(task.info.security_config.as_ref());
    limitations.push(&CAPTURE_ABORTS);
    let writers = Writers::read(cluster, affected_stores(cluster, &limitations).await?).await?;
    let hazards = limitations.into_iter().filter_map(|limitation| {
        let is_about_sidecars = *limitation == CAPTURE_ABORTS;
        let stores = if is_about_sidecars {
            writers.sidecars.clone()
        } else {
            writers.possibly_tikv()
        };
        let failure = refuse(&stores, limitation, Code::UnsafeTikvVersion).err()?;
        let action = if is_about_sidecars {
            failure.action.into()
        } else if *limitation == KMS_ABORTS {
            way_out(task).to_owned()
        } else {
            alternatives(limitation)
        };
        Some(Hazard {
            name: limitation.name,
            what: format!("{}: {}", failure.place, failure.what),
            action,
        })
    });
    Ok(hazards.collect())
}

/// Fails if a store could abort when it loads or unloads the task, as it does after every change of the task in PD.
pub async fn refuse_unsafe_change(cluster: &Cluster, task: &Task) -> Result<(), Failure> {
    if !limitations_of_key(task.info.security_config.as_ref()).contains(&&KMS_ABORTS) {
        return Ok(());
    }
    let writers = Writers::read(cluster, affected_stores(cluster, &[&KMS_ABORTS]).await?).await?;
    let advise = |action: &str| {
        format!("{action}. To accept the risk instead, add `--allow-unsafe-version`")
    };
    refuse(&writers.tikv, &KMS_ABORTS, Code::UnsafeTikvVersion)
        .map_err(|failure| failure.action(advise(way_out(task))))?;
    refuse(&writers.unknown, &KMS_ABORTS, Code::UnsafeTikvVersion).map_err(|failure| {
        failure.action(advise("Make the status address of these stores reachable, to show that `log-backup.enable` is false there"))
    })
}

fn uses_google_kms(key: &StreamBackupTaskSecurityConfig) -> bool {
    let Some(Encryption::MasterKeyConfig(config)) = &key.encryption else {
        return false;
    };
    config
        .master_keys
        .iter()
        .any(|key| matches!(&key.backend, Some(Backend::Kms(kms)) if kms.vendor.starts_with("gcp")))
}

fn way_out(task: &Task) -> &'static str {
    if task.paused {
        LEAVE_PAUSED_KMS_TASK
    } else {
        LEAVE_RUNNING_KMS_TASK
    }
}

fn alternatives(limitation: &Limitation) -> String {
    if *limitation == KMS_ABORTS {
        return format!("Use a key file (`--master-key local:///FILE`), or {USE_SIDECARS}");
    }
    "Upgrade TiKV to 8.5 and use a key file, or use the bucket's server-side encryption instead of a key".to_owned()
}

/// The limitations of TiKV's own log backup that matter with this key.
fn limitations_of_key(key: Option<&StreamBackupTaskSecurityConfig>) -> Vec<&'static Limitation> {
    match key.and_then(|key| key.encryption.as_ref()) {
        Some(Encryption::PlaintextDataKey(key)) if !key.cipher_key.is_empty() => {
            vec![&IGNORES_LOG_KEY]
        }
        Some(Encryption::MasterKeyConfig(config)) if !config.master_keys.is_empty() => {
            let mut limitations = vec![&IGNORES_LOG_KEY];
            // TiKV creates a client for every key, even if it only uses the first.
            if config
                .master_keys
                .iter()
                .any(|key| matches!(key.backend, Some(Backend::Kms(_))))
            {
                limitations.push(&KMS_ABORTS);
            }
            limitations
        }
        _ => Vec::new(),
    }
}

async fn affected_stores(
    cluster: &Cluster,
    limitations: &[&Limitation],
) -> Result<Vec<Store>, Failure> {
    let mut stores = cluster.tikv_stores().await?;
    stores.retain(|store| {
        limitations
            .iter()
            .any(|limitation| limitation.affects(&store.version))
    });
    Ok(stores)
}

/// Stores by who writes their log.
#[derive(Default)]
struct Writers {
    tikv: Vec<Store>,
    sidecars: Vec<Store>,
    /// They do not respond, and have no running sidecar.
    unknown: Vec<Store>,
}

impl Writers {
    async fn read(cluster: &Cluster, stores: Vec<Store>) -> Result<Self, Failure> {
        let mut writers = Writers::default();
        if stores.is_empty() {
            return Ok(writers);
        }
        let answers = own_log_backup::read_all(cluster, &stores).await;
        let members = members::stores(cluster).await?;
        let has_sidecar = |id| {
            members
                .iter()
                .any(|store| store.store_id == id && store.sidecar.is_some())
        };
        for (store, (_, answer)) in stores.into_iter().zip(answers) {
            match answer {
                Ok(own) if own.enable => writers.tikv.push(store),
                Err(_) if !has_sidecar(store.id) => writers.unknown.push(store),
                _ => writers.sidecars.push(store),
            }
        }
        Ok(writers)
    }

    /// TiKV's own log backup is on by default, and a store that has just aborted must not clear the alert.
    fn possibly_tikv(&self) -> Vec<Store> {
        [&self.tikv[..], &self.unknown].concat()
    }
}
