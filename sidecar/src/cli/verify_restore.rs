//! `verify restore` and `verify live`: whether a moment can be restored, and whether the cluster showed the same.

use std::path::PathBuf;
use std::sync::Arc;

use pitr_budget::MemoryBudget;
use pitr_catalog::{Timeline, When};
use pitr_checks::Verified;
use pitr_daemon::config::ByteSize;
use pitr_daemon::storage;
use pitr_failure::{Exit, Failure};
use pitr_notation::ranges::RawRange;
use pitr_notation::time::Point;
use pitr_reader::{KeySelection, LogSource};
use pitr_restore_worker::{Env, Progress};
use pitr_retention::states;
use pitr_tikv::cluster::Cluster;

use super::args::{OutputArgs, PdArgs, RangeArgs, StorageArgs, point_at};
use super::key_args::KeyArgs;
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr verify restore -s s3://BUCKET/prod
  tikv-pitr verify restore --at 2026-11-22T09:10:28+08:00 -s s3://BUCKET/prod

`serve` runs this check at the interval set by `verify-restore-interval`.";

const LIVE_EXAMPLES: &str = "\
Examples:
  tikv-pitr verify live -u PD:2379 -s s3://BUCKET/prod
  tikv-pitr verify live --volume photos -u PD:2379 -s s3://BUCKET/prod";

/// Arguments of `verify restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Point in time to verify: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO,
    /// `latest`, or the name of a pin or a long-term state. Default: a random point in time.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Exit with 0 although the point in time is unproven, as in a log that only BR has run.
    #[arg(long, hide_short_help = true)]
    accept_doubts: bool,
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
    /// Point in time to compare: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO
    /// or `latest`. It must be after the GC safepoint of the cluster. Default: `latest`.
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
    /// Directory for temporary files. Default: the temporary directory of the system.
    #[arg(long, value_name = "DIR", hide_short_help = true)]
    temp_dir: Option<PathBuf>,
    /// Memory limit for fetching and sorting.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = "512MiB",
        hide_short_help = true
    )]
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
        let archive = self.keys.attach_to(&self.storage.storage)?;
        storage::timeline(&archive, self.room.env(), self.room.temp_dir()).await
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
        let verifying = pitr_checks::run(
            source,
            temp_dir,
            live.map(pitr_checks::Live::Requested),
            shown.clone(),
        );
        progress::restoring(verifying, &shown).await
    }
}

/// Runs `verify restore`.
pub async fn run(args: Args) -> Outcome {
    let point = point_at(&args.archive.storage.storage, args.at.as_deref()).await?;
    let archive = args.archive.open().await?;
    let point = match point {
        Some(point) => point,
        None => Point::Tso(pitr_checks::random_moment(&archive).await?),
    };
    if let Some(text) = &args.at {
        let (when, is_name) = (
            When::given(Some(point.clone())),
            Point::parse(text).is_err(),
        );
        let temp_dir = args.archive.room.temp_dir();
        Box::pin(states::verify_in_log(&archive, &when, is_name, &temp_dir)).await?;
    }
    let verifying = args.archive.verify(archive, Some(point), Vec::new(), None);
    let verified = verifying.await?;
    let exit = show(args.output, &verified, "can be restored")?;
    verified
        .doubt
        .filter(|_| !args.accept_doubts)
        .map_or(Ok(exit), Err)
}

/// Runs `verify live`.
pub async fn run_live(args: LiveArgs) -> Outcome {
    let point = point_at(&args.archive.storage.storage, args.at.as_deref()).await?;
    let (keys, cluster) = (args.ranges.sorted()?, args.pd.connect().await?);
    let archive = args.archive.open().await?;
    let verifying = args.archive.verify(archive, point, keys, Some(&cluster));
    show(args.output, &verifying.await?, "matches the cluster")
}

fn show(output: OutputArgs, verified: &Verified, what: &str) -> Outcome {
    output::warn_of(&verified.warnings);
    output.show(verified, || {
        let mut text = format!(
            "{} {what}: {} keys, {} read in {:.1} s",
            verified.moment,
            verified.keys,
            output::bytes(verified.bytes),
            verified.seconds
        );
        if output.verbose {
            text.push_str(&format!("\nscan digest: {}", verified.scan_digest));
        }
        text
    })?;
    Ok(Exit::Ok)
}
