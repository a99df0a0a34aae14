//! `verify restore` and `verify live`: whether a moment can be restored, and whether the cluster showed the same.

use std::path::PathBuf;
use std::sync::Arc;

use pitr_budget::MemoryBudget;
use pitr_operations::cluster::Cluster;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::ranges::RawRange;
use pitr_operations::time::Point;
use pitr_operations::timeline::LogSource;
use pitr_operations::timeline::{KeySelection, Timeline, When};
use pitr_operations::verification::{self, Verified};
use pitr_restore_worker::{Env, Progress};

use super::args::{KeyArgs, OutputArgs, PdArgs, RangeArgs, StorageArgs, optional_point};
use super::{Outcome, output, progress};
use crate::config::ByteSize;
use crate::storage;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr verify restore -s local:///backup/log
  tikv-pitr verify restore --at 2026-11-22T09:10:28+08:00 -s local:///backup/log

`verify-restore-interval` in the configuration of `serve` does the same at intervals.";

const LIVE_EXAMPLES: &str = "\
Examples:
  tikv-pitr verify live -u 127.0.0.1:2379 -s local:///backup/log
  tikv-pitr verify live --volume photos -u 127.0.0.1:2379 -s local:///backup/log";

/// Arguments of `verify restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The moment: TSO, Unix time, `2026-11-22T09:10:28+08:00`, `-10m` or `latest`. Default: a random one.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `verify live`.
#[derive(Debug, clap::Args)]
#[command(after_help = LIVE_EXAMPLES)]
pub struct LiveArgs {
    #[command(flatten)]
    pd: PdArgs,
    /// The moment: TSO, Unix time, `2026-11-22T09:10:28+08:00`, `-10m` or `latest`. The cluster must still have it: GC removes old
    /// values. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    #[command(flatten)]
    ranges: RangeArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The archive, and what may be used for it.
#[derive(Debug, clap::Args)]
struct ArchiveArgs {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    room: RoomArgs,
}

/// What may be used for reading an archive.
#[derive(Debug, clap::Args)]
pub(super) struct RoomArgs {
    /// Where data wait that have no room in memory. Default: the system's temporary directory.
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    /// Bound of what is fetched and sorted in memory.
    #[arg(long, value_name = "SIZE", default_value = "512MiB")]
    memory: ByteSize,
}

impl RoomArgs {
    pub fn temp_dir(&self) -> PathBuf {
        self.temp_dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    pub fn env(&self) -> Env {
        Env::system(MemoryBudget::new(self.memory.get()))
    }
}

impl ArchiveArgs {
    async fn open(&self) -> Result<Timeline, Failure> {
        let storage = self
            .keys
            .read()?
            .open(storage::open_existing(&self.storage.storage)?);
        storage::timeline(storage, self.room.env(), self.room.temp_dir()).await
    }

    async fn verify(
        &self,
        timeline: Timeline,
        point: Option<Point>,
        keys: Vec<RawRange>,
        live: Option<&Cluster>,
    ) -> Result<Verified, Failure> {
        let temp_dir = self.room.temp_dir();
        let source = LogSource {
            keys: KeySelection::of(keys),
            ..LogSource::at(timeline, When::given(point))
        };
        let shown = Arc::new(Progress::default());
        let verifying = verification::run(source, temp_dir, live, shown.clone());
        progress::restoring(verifying, &shown).await
    }
}

/// Runs `verify restore`.
pub async fn run(args: Args) -> Outcome {
    let point = optional_point(args.at.as_deref())?;
    let archive = args.archive.open().await?;
    let point = match point {
        Some(point) => point,
        None => Point::Tso(verification::random_moment(&archive).await?),
    };
    let verifying = args.archive.verify(archive, Some(point), Vec::new(), None);
    show(args.output, &verifying.await?, "can be restored")
}

/// Runs `verify live`.
pub async fn run_live(args: LiveArgs) -> Outcome {
    let point = optional_point(args.at.as_deref())?;
    let (keys, cluster) = (args.ranges.sorted()?, args.pd.connect().await?);
    let archive = args.archive.open().await?;
    let verifying = args.archive.verify(archive, point, keys, Some(&cluster));
    show(args.output, &verifying.await?, "is what the cluster showed")
}

fn show(output: OutputArgs, verified: &Verified, what: &str) -> Outcome {
    output::warn_of(&verified.warnings);
    output.show(verified, || {
        format!(
            "{} {what}: {} keys, {} of records, in {:.1} s\nscan digest: {}",
            verified.moment.local,
            verified.keys,
            output::bytes(verified.bytes),
            verified.seconds,
            verified.scan_digest
        )
    })?;
    Ok(Exit::Ok)
}
