//! `archive repair`: replaces the damaged or lost objects of an archive with those of its copy.

use std::sync::Arc;

use pitr_buckets::StorageUrl;
use pitr_copy::Progress;
use pitr_copy::repair::{self, RepairReport, Request};
use pitr_daemon::storage;
use pitr_failure::Exit;

use super::copy::{LimitArgs, draw_on};
use crate::cli::args::{OutputArgs, StorageArgs};
use crate::cli::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr archive repair -s s3://BUCKET/prod --from s3://OTHER/prod --dry-run
  tikv-pitr archive repair -s s3://BUCKET/prod --from s3://OTHER/prod

This reads every object of the archive, and deletes nothing. No encryption key is needed. The exit
code is 20 if damage remains. To repair a copy from its source, exchange the two URLs.";

/// Arguments of `archive repair`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// The copy that `archive copy` wrote.
    #[arg(long, value_name = "URL")]
    from: StorageUrl,
    /// List the objects that would be replaced, without writing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the command.
pub(super) async fn run(args: Args) -> Outcome {
    let request = Request {
        archive: args.storage.storage.open_existing()?,
        from: storage::copy_environment().open_existing(args.from.location()?)?,
        options: args.limits.options(),
        is_dry_run: args.dry_run,
    };
    let totals = Arc::new(Progress::default());
    let repairing = repair::run(request, totals.clone());
    let report = draw_on(progress::byte_counter(), repairing, &totals).await?;
    args.output.show(&report, || text(&report))?;
    report.judge().map(|()| Exit::Ok)
}

fn text(report: &RepairReport) -> String {
    let label = if report.done {
        "repaired:"
    } else {
        "to repair:"
    };
    let mut lines = vec![
        format!("archive:    {}", report.archive),
        format!("copy:       {}", report.copy),
        format!("read:       {}", output::bytes(report.bytes_read)),
    ];
    lines.extend(
        report
            .repaired
            .iter()
            .map(|damage| format!("{label:<11} {}: {}", damage.object, damage.what)),
    );
    let unnamed = report.repaired_objects - report.repaired.len() as u64;
    if unnamed > 0 {
        lines.push(format!("{label:<11} {unnamed} more objects"));
    }
    lines.extend(
        report
            .unrepaired
            .iter()
            .map(|damage| format!("damaged:    {}: {}", damage.object, damage.what)),
    );
    if report.repaired_objects == 0 && report.judge().is_ok() {
        lines.push("no damage was found".to_owned());
    }
    lines.join("\n")
}
