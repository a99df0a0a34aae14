//! `restore txn`: a snapshot alone, into an empty cluster.

use std::path::PathBuf;
use std::time::Duration;

use pitr_budget::MemoryBudget;
use pitr_catalog::base;
use pitr_daemon::config::ByteSize;
use pitr_failure::Failure;
use pitr_failure::restore::interrupted;
use pitr_notation::time;
use pitr_restore::report::SnapshotRestored;
use pitr_restore::store_access::StoreAccess;
use pitr_restore::{Job, Options, Source};
use pitr_restore_worker::Env;
use pitr_restore_worker::base::Base;

use super::args::{OutputArgs, PdArgs, StorageArgs};
use super::interrupt::Interrupt;
use super::key_args::SnapshotKeyArgs;
use super::restore_checks::finish_restore;
use super::restore_display::{self, Lines};
use super::restore_point::{WriteArgs, result_text, target_of, with_method};
use super::{Outcome, restore_result};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr restore txn -u PD:2379 -s s3://BUCKET/copy

The storage must contain a standalone snapshot from `backup txn`, `snapshot export` or
`br backup txn`. The target cluster must be empty.";

/// Arguments of `restore txn`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    storage: StorageArgs,
    /// Directory for sort runs and SST files. Default: the temporary directory of the system.
    #[arg(long, value_name = "DIR", hide_short_help = true)]
    temp_dir: Option<PathBuf>,
    /// Memory limit for sorting and fetched data. Excess data spills to the temporary directory.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = "512MiB",
        hide_short_help = true
    )]
    memory: ByteSize,
    #[command(flatten)]
    keys: SnapshotKeyArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Runs the verb. A signal ends it in order, as it does `restore point`.
pub async fn run(args: Args) -> Outcome {
    let stop = Interrupt::listen()?.into_signal();
    let (base, snapshot_access) = tokio::select! {
        opened = args.open() => opened?,
        () = stop.clone() => return Err(interrupted(false, 0)),
    };
    let env = Env::system(MemoryBudget::new(args.memory.get()));
    let source = Source::Snapshot(base, env);
    let versions = args.write.versions();
    let job = Job {
        source: source.clone(),
        target: target_of(&args.pd)?,
        options: Options {
            snapshot_access,
            ..args.write.options(args.temp_dir.as_ref())
        },
        stop: stop.clone(),
    };
    let options = job.options.clone();
    let temp_dir = options.temp_dir.clone();
    let mut restored = match restore_display::run(job, Lines::None).await {
        Ok(restored) => restored,
        Err(failure) => {
            let earlier = restore_result::earlier(&args.pd, &source, &options, failure).await?;
            return restore_result::print_again(&earlier, args.output, false);
        }
    };
    finish_restore(&mut restored, &args.pd, temp_dir, versions, false, &stop).await;
    let result = restored.snapshot_report().map(|mut report| {
        report.verified &= restored.is_verified;
        (text(&report, args.output.verbose), report)
    });
    let output = result
        .as_ref()
        .map(|(text, report)| restore_result::output_of(report, text));
    restore_result::record(&args.pd, &restored, versions, output.transpose()?, &stop).await;
    if let Some((text, report)) = result {
        args.output.show(&report, || text)?;
    }
    restore_display::end(restored)
}

impl Args {
    async fn open(&self) -> Result<(Base, Option<StoreAccess>), Failure> {
        let url = self.keys.attach_to(&self.storage.storage)?;
        let key = url.keys().data.as_ref();
        let base = base::open_alone(&url.open_existing()?, key).await?;
        if self.write.send_snapshot {
            return Ok((base, None));
        }
        Ok((base, StoreAccess::of_url(&url, key).await))
    }
}

fn text(restored: &SnapshotRestored, verbose: bool) -> String {
    let digest = verbose.then_some(restored.scan_digest.as_str());
    let answer = if restored.verified { "yes" } else { "no" };
    let verified = with_method(answer, restored.verified, restored.verified_by);
    format!(
        "restored:    {} records, {:.1} MB/s\n{}",
        restored.records_written,
        time::mb_per_second(
            restored.bytes_written,
            Duration::from_secs_f64(restored.seconds)
        ),
        result_text(&restored.at, restored.keys, digest, &verified)
    )
}
