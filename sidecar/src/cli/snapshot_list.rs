//! `snapshot list`: the snapshots of an archive, and whether a restore can use each.

use pitr_archive::verdict::{Cause, Facts};
use pitr_archive::{Archive, Env};
use pitr_catalog::base::{Snapshot, SnapshotState};
use pitr_catalog::doubts;
use pitr_catalog::states::StatesReport;
use pitr_daemon::storage;
use pitr_failure::Exit;
use pitr_notation::time;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, StorageArgs};
use super::{Outcome, keep, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr snapshot list -s s3://BUCKET/prod

This checks that all files of the snapshots exist, and shows the last result for long-term states.
`verify data` reads the contents of both.";

/// Arguments of `snapshot list`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The snapshots of an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The archive, without credentials.
    archive: String,
    /// Oldest first.
    snapshots: Vec<Entry>,
    /// The long-term states; absent if there is neither a state nor a policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    long_term: Option<StatesReport>,
}

/// One snapshot.
#[derive(Debug, Serialize, JsonSchema)]
struct Entry {
    /// Its point in time.
    at: time::Shown,
    /// Its folder in the archive.
    folder: String,
    /// Size of its files, including those that it shares with other snapshots.
    bytes: u64,
    /// Whether it was created from the archive instead of the cluster.
    from_archive: bool,
    /// Why a restore cannot rely on it; null if it can.
    problem: Option<String>,
}

impl Entry {
    fn of(snapshot: &Snapshot, facts: &Facts, archive: &Archive) -> Self {
        let problem = match &snapshot.state {
            SnapshotState::Usable => {
                let verdict = facts.judge_from(snapshot.origin(archive), snapshot.at);
                verdict.gaps().next().map(|gap| match gap.cause {
                    Cause::Imported => "taken during a restore or an import".to_owned(),
                    _ => doubts::describe(gap),
                })
            }
            SnapshotState::InDoubt(reason) | SnapshotState::Damaged(reason) => {
                Some(format!("damaged: {reason}"))
            }
            SnapshotState::Vanished => Some("missing".to_owned()),
            SnapshotState::Unsuited(reason) => Some(format!("does not match the log: {reason}")),
        };
        Entry {
            at: time::show(snapshot.at),
            folder: snapshot.folder.clone(),
            bytes: snapshot.bytes,
            from_archive: snapshot.derivation.is_some(),
            problem,
        }
    }
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let archive = &args.storage.storage;
    let timeline = storage::timeline(archive, Env::default(), std::env::temp_dir()).await?;
    let inventory = timeline.inventory(None).await?;
    let long_term = keep::long_term(timeline.archive()).await?;
    let snapshots = inventory.snapshots.iter();
    let report = Report {
        archive: timeline.info().uri.clone(),
        snapshots: snapshots
            .map(|snapshot| Entry::of(snapshot, &inventory.facts, timeline.archive()))
            .collect(),
        long_term,
    };
    let text = || keep::with_states(table(&report), report.long_term.as_ref());
    args.output.show(&report, text)?;
    Ok(Exit::Ok)
}

fn table(report: &Report) -> String {
    if report.snapshots.is_empty() {
        return format!(
            "{} has no snapshots; `tikv-pitr snapshot create -u PD:2379` takes one",
            report.archive
        );
    }
    let mut rows = vec!["TIME\tTSO\tSIZE\tSOURCE\tSTATE".to_owned()];
    rows.extend(report.snapshots.iter().map(|entry| {
        format!(
            "{}\t{}\t{}\t{}\t{}",
            entry.at.local,
            entry.at.tso,
            output::bytes(entry.bytes),
            if entry.from_archive {
                "archive"
            } else {
                "cluster"
            },
            entry.problem.as_deref().unwrap_or("ok"),
        )
    }));
    output::table(&rows)
}
