//! `key list`, `add` and `remove`: the master keys that open an archive.

use pitr_archive::encryption::key_rings;
use pitr_authority::{AuthorityError, archive_identity};
use pitr_buckets::storage::{keys_of_task, quoted, uri_of_task};
use pitr_catalog::archive;
use pitr_daemon::storage;
use pitr_encryption::{KeyError, Keys, MasterKey, rotation};
use pitr_env::SystemClock;
use pitr_failure::{Code, Exit, Failure, NextCommand, advice, command};
use pitr_format::key_ring::KeyRing;
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs, StorageArgs};
use super::key_args::KeyArgs;

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the master keys that open an archive.
    List(ListArgs),
    /// Let another master key open an archive. No data is rewritten.
    Add(AddArgs),
    /// Remove a master key from the key ring of an archive.
    Remove(RemoveArgs),
}

const LIST_EXAMPLES: &str = "\
Examples:
  tikv-pitr key list -s s3://BUCKET/prod
  tikv-pitr key list -s s3://BUCKET/prod --master-key local:///safe/pitr.key

With a key, the command fails unless that key opens the snapshots and every slice of the log.";

/// Arguments of `key list`.
#[derive(Debug, clap::Args)]
#[command(after_help = LIST_EXAMPLES)]
pub struct ListArgs {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

const ADD_EXAMPLES: &str = "\
Examples:
  tikv-pitr key add -s s3://BUCKET/prod --master-key local:///etc/old.key --new-key local:///etc/new.key

A running log continues with the keys that it was started with.";

/// Arguments of `key add`.
#[derive(Debug, clap::Args)]
#[command(after_help = ADD_EXAMPLES)]
pub struct AddArgs {
    #[command(flatten)]
    archive: ListArgs,
    /// The master key to add. `--master-key` specifies one that opens the archive now.
    #[arg(long, value_name = "URL")]
    new_key: String,
}

const REMOVE_EXAMPLES: &str = "\
Examples:
  tikv-pitr key remove -u PD:2379 -s s3://BUCKET/prod --master-key local:///etc/new.key --old-key local:///etc/old.key

Afterwards the old key is no longer needed. It still opens the log files that it encrypted, so to
lock out someone who had it, start a new archive.";

/// Arguments of `key remove`.
#[derive(Debug, clap::Args)]
#[command(after_help = REMOVE_EXAMPLES)]
#[group(id = "writer", required = true, multiple = false, args = ["pd", "log_stopped"])]
pub struct RemoveArgs {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    archive: ListArgs,
    /// The master key to remove. It must still be readable. `--master-key` specifies one that remains.
    #[arg(long, value_name = "URL")]
    old_key: String,
    /// Confirm that no log writes to the archive, instead of checking that with `-u`.
    #[arg(long)]
    log_stopped: bool,
}

/// The keys of an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The archive, without credentials.
    archive: String,
    /// Whether its key ring or its newest log file is encrypted.
    encrypted: bool,
    /// The method of its data key; null without a key ring.
    method: Option<String>,
    /// Identifies its data key without revealing it; null without a key ring.
    data_key_id: Option<String>,
    /// The master keys in the key ring, by the URLs with which they were added.
    master_keys: Vec<String>,
    /// Whether `key list` was given a key, and that opens the whole archive.
    key_checked: bool,
}

/// Runs a command.
pub async fn run(command: Command) -> Outcome {
    let (Command::List(args)
    | Command::Add(AddArgs { archive: args, .. })
    | Command::Remove(RemoveArgs { archive: args, .. })) = &command;
    // These commands test keys against the archive, so its storage is opened without them.
    let storage = args.storage.storage.open_existing()?;
    let keys = args.keys.read()?;
    if archive::info(storage.as_ref()).await?.backup_meta.is_none() {
        return Err(
            Failure::new(Code::NoBackupMeta, "the storage holds no archive")
                .at(storage.uri())
                .action("check the URL, and that the storage is mounted"),
        );
    }
    let is_copy = async || {
        Ok::<_, Failure>(
            pitr_archive::catalog::read(storage.as_ref(), &SystemClock::new())
                .await?
                .catalog
                .copy
                .is_some(),
        )
    };
    if !matches!(command, Command::List(_)) && is_copy().await? {
        return Err(
            Failure::new(Code::NotACopy, "the keys of a copy are those of its source")
                .at(storage.uri())
                .effect("nothing was changed")
                .action("change the keys of the source; the next `archive copy` passes them on"),
        );
    }
    let ring = match &command {
        Command::List(_) => key_rings(storage.as_ref(), &SystemClock::new())
            .await?
            .into_iter()
            .next(),
        Command::Add(add) => {
            Some(rotation::add(&storage, &keys, &MasterKey::parse(&add.new_key)?).await?)
        }
        Command::Remove(remove) => Some(remove_key(remove, &storage, &keys).await?),
    };
    let encrypted = rotation::is_encrypted(&storage).await?;
    let key_checked = encrypted && !keys.is_empty() && matches!(command, Command::List(_));
    if key_checked {
        rotation::check_all(&storage, &keys).await?;
    }
    let report = Report {
        archive: storage.uri(),
        encrypted,
        key_checked,
        master_keys: ring
            .iter()
            .flat_map(|ring| &ring.wrapped)
            .map(|wrapped| wrapped.name.clone())
            .collect(),
        method: ring.as_ref().map(|ring| ring.method.clone()),
        data_key_id: ring.map(|ring| ring.key_id),
    };
    args.output.show(&report, || text(&report))?;
    if !encrypted && !keys.is_empty() {
        return Err(Failure::new(
            Code::BadKeyFile,
            "a key was specified, but the archive is not encrypted",
        )
        .at(report.archive)
        .effect("the archive can be read without a key")
        .action(advice![
            "to encrypt new objects, stop the log with ",
            NextCommand::log_stop("NAME"),
            ", and start it with `--master-key`"
        ]));
    }
    Ok(Exit::Ok)
}

async fn remove_key(
    args: &RemoveArgs,
    storage: &SharedStorage,
    keys: &Keys,
) -> Result<KeyRing, Failure> {
    let old = MasterKey::parse(&args.old_key)?;
    if !args.log_stopped {
        let cluster = args.pd.connect().await?;
        let (found, own) = (
            archive_identity::cluster_of(storage).await?,
            cluster.pd.cluster_id(),
        );
        if found != own {
            return Err(AuthorityError::OtherCluster {
                uri: storage.uri(),
                found,
                own,
            }
            .into());
        }
        // Any task of the cluster: the same archive may be reached by another URL.
        for task in cluster.tasks.list().await?.0 {
            let is_other_archive =
                uri_of_task(&task.info) != storage.uri() && is_other_log(&task.info, storage).await;
            if !is_other_archive
                && keys_of_task(&task.info, &Keys::default())?
                    .masters
                    .iter()
                    .any(|used| used.is_same_key(&old))
            {
                let name = quoted(&task.name);
                let url = quoted(&storage.uri());
                return Err(Failure::new(
                    Code::TaskExists,
                    format!("task {:?} still encrypts with {old}", task.name),
                )
                .effect("the key ring is unchanged")
                .action(advice![
                    "give the task the new key with ",
                    command!["log start", Cluster, "--task-name {name}", "-s {url}"],
                    ", and run this command again"
                ]));
            }
        }
    }
    rotation::remove(storage, keys, &old)
        .await
        .map_err(|error| {
            let is_half_done =
                matches!(&error, KeyError::Storage(error) if error.action == "delete");
            let failure = Failure::from(error);
            if !is_half_done {
                return failure;
            }
            failure
                .effect(format!(
                    "the key ring was replaced, but {old} still opens its older generations"
                ))
                .action("allow deletions in the storage, and run this command again")
        })
}

/// Whether the archive of a task is known to have another data key.
async fn is_other_log(task: &StreamBackupTaskInfo, archive: &SharedStorage) -> bool {
    let key_id = async |storage: SharedStorage| {
        Some(
            key_rings(storage.as_ref(), &SystemClock::new())
                .await
                .ok()?
                .into_iter()
                .next()?
                .key_id,
        )
    };
    let Ok(other) = storage::open_task(task) else {
        return false;
    };
    key_id(other)
        .await
        .zip(key_id(archive.clone()).await)
        .is_some_and(|(other, own)| other != own)
}

fn text(report: &Report) -> String {
    let mut lines = vec![format!("archive:    {}", report.archive)];
    lines.push(match (&report.method, &report.data_key_id) {
        (Some(method), Some(id)) => format!(
            "data key:   {}, ID {}",
            method.escape_debug(),
            id.escape_debug()
        ),
        _ if report.encrypted => {
            "encrypted:  yes, by another tool; the archive does not name its keys".to_owned()
        }
        _ => "encrypted:  no".to_owned(),
    });
    lines.extend(
        report
            .master_keys
            .iter()
            .map(|name| format!("master key: {}", name.escape_debug())),
    );
    if report.method.is_some() && report.master_keys.is_empty() {
        lines.push("master key: none; the data key itself is needed".to_owned());
    }
    if report.key_checked {
        lines.push("checked:    the specified key opens the archive".to_owned());
    }
    lines.join("\n")
}
