//! `standby`: a cluster that follows an archive, and can replace the source in one step.

mod follow;
mod promote;
mod status;

use std::sync::Arc;

use pitr_buckets::StorageUrl;
use pitr_daemon::config::ByteSize;
use pitr_daemon::storage;
use pitr_failure::Failure;
use pitr_restore_worker::sst::Tables;
use pitr_standby::{INGEST_BYTES, Source, Standby};

use super::args::PdArgs;
use super::key_args::KeyArgs;
use super::verify_restore::RoomArgs;
use super::{Outcome, boxed, interruptible};

/// The subcommands.
#[derive(Debug, clap::Subcommand)]
pub enum Verb {
    /// Load an empty cluster from an archive, and keep it up to date.
    Follow(follow::Args),
    /// Make a standby the cluster that clients use.
    Promote(promote::Args),
    /// Show the position, the lag and the health of a standby.
    Status(status::Args),
    /// Correct a standby that differs from the archive.
    Reload(status::ReloadArgs),
}

impl Verb {
    /// Whether the log of the process is JSON.
    pub fn logs_json(&self) -> bool {
        matches!(self, Verb::Follow(args) if args.output.json)
    }
}

pub async fn run(verb: Verb) -> Outcome {
    match verb {
        Verb::Follow(args) => boxed(|| follow::run(args)).await,
        Verb::Promote(args) => interruptible(|| promote::run(args)).await,
        Verb::Status(args) => interruptible(|| status::run(args)).await,
        Verb::Reload(args) => interruptible(|| status::reload(args)).await,
    }
}

/// The flags of the commands that write to a standby.
#[derive(Debug, clap::Args)]
struct WriterArgs {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    keys: KeyArgs,
    /// A step with at least this much data is ingested as files. Smaller ones are written through Raft. Default: 256MiB.
    #[arg(long, value_name = "SIZE", hide_short_help = true)]
    ingest_threshold: Option<ByteSize>,
    #[command(flatten)]
    room: RoomArgs,
}

impl WriterArgs {
    async fn connect(&self) -> Result<Standby, Failure> {
        Ok(Standby {
            cluster: Arc::new(self.pd.connect().await?),
            tables: Tables::rocks(),
            env: self.room.env(),
            temp_dir: self.room.temp_dir(),
            ingest_bytes: self.ingest_threshold.map_or(INGEST_BYTES, ByteSize::get),
        })
    }

    fn open(&self, url: &StorageUrl) -> Result<Source, Failure> {
        let storage = self.keys.attach_to(url)?.open_existing()?;
        Ok(Source {
            completeness_cache: storage::cache_file(&storage.uri()),
            storage,
        })
    }
}
