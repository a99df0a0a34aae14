//! The command line: verbs, exit codes, what goes to stdout and what to stderr. One file a verb;
//! a verb returns an [`Exit`] or a [`Failure`], and only this file prints failures and ends the
//! process.

mod archive;
mod args;
mod backup_ratelimit;
mod backup_txn;
mod base_export;
mod base_make;
mod check;
mod completions;
mod config;
mod diagnose;
mod diff;
#[cfg(test)]
mod documents;
mod estimate;
mod explain;
mod gaps;
mod get;
mod history;
mod interrupt;
mod keep;
mod log_compact;
mod log_list;
mod log_metadata;
mod log_pause;
mod log_resume;
mod log_start;
mod log_status;
mod log_stop;
mod log_truncate;
mod logs;
mod man;
mod open_files;
mod operator;
pub(crate) mod output;
mod past_args;
mod progress;
mod reading;
mod repeated_warnings;
mod restore_abort;
mod restore_display;
mod restore_point;
mod restore_ratelimit;
mod restore_status;
mod restore_txn;
mod result_file;
mod scan;
mod serve;
mod snapshot_create;
mod speed_test;
mod status;
mod verify_data;
mod verify_restore;
mod verify_scan;
mod version;
mod versions;
mod view;
mod volumes;
mod volumes_check;
mod volumes_hide;
mod volumes_recover;
mod volumes_undelete;

use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use self::interrupt::Interrupt;
use self::reading::reading;
use crate::stderr::FlushAtEnd;
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::time;

/// How long a verb may take to notice a signal.
const STUCK_OUTPUT: Duration = Duration::from_secs(5);

/// Name of the binary.
const NAME: &str = "tikv-pitr";

/// Point-in-time recovery for TiKV: keeps a log of every change in object storage and brings a
/// store back to a chosen second.
#[derive(Debug, Parser)]
#[command(name = NAME, version, max_term_width = 100)]
struct Cli {
    /// Also write the JSON document that the verb prints last into this file, in at most 4096 bytes. For containers: Kubernetes
    /// shows `/dev/termination-log` in the status of the pod.
    #[arg(long, value_name = "FILE")]
    result_file: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run the sidecar of one store.
    Serve(serve::Args),
    /// Show everything on one page: lag and what holds it, rate, memory, recoverable window.
    Status(status::Args),
    /// Say whether everything is there that a log and a restore need, and how to mend what is not.
    Check(check::Args),
    /// Life cycle of a log backup.
    #[command(subcommand)]
    Log(LogVerb),
    /// Copy a living cluster.
    #[command(subcommand)]
    Backup(BackupVerb),
    /// Take snapshots of a running cluster into its archive.
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Make snapshots of an archive, without its cluster.
    #[command(subcommand)]
    Base(BaseVerb),
    /// Bring data back.
    #[command(subcommand)]
    Restore(RestoreVerb),
    /// Check an archive or a cluster.
    #[command(subcommand)]
    Verify(VerifyVerb),
    /// Serve an archive as a read-only cluster of a moment, without a restore.
    View(Box<view::Args>),
    /// Print the value that a key had.
    Get(Box<get::Args>),
    /// List the keys and values of a moment.
    Scan(Box<scan::Args>),
    /// List every value that a key had, with its time.
    History(Box<history::Args>),
    /// List what changed between two moments, or find when a folder was last complete.
    Diff(Box<diff::Args>),
    /// Say whether an archive holds every change, and what is missing.
    Gaps(gaps::Args),
    /// Say what an archive costs in a month, and about how long a restore takes.
    Estimate(estimate::Args),
    /// Hold a moment of an archive against `log truncate`; without a name, list what is held.
    Keep(keep::Args),
    /// Let go of a moment that `keep` holds.
    Release(keep::ReleaseArgs),
    /// Look into an archive: objects, totals, records.
    #[command(subcommand)]
    Archive(archive::Verb),
    /// List the JuiceFS volumes of a cluster.
    Volumes(Box<volumes::Args>),
    /// Write what a bug report needs into one file, without secrets.
    Diagnose(diagnose::Args),
    /// Measure this machine and a storage.
    SpeedTest(speed_test::Args),
    /// Look at a configuration file without starting anything.
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Protect clusters on Kubernetes.
    #[command(subcommand)]
    Operator(operator::Verb),
    /// Print the page of an error code; without a code, list all.
    Explain(explain::Args),
    /// Print the script that completes verbs and flags in a shell.
    Completions(completions::Args),
    /// Print the manual pages, or write them to a directory.
    Man(man::Args),
    /// Print version, commit and the forms of data that this binary knows.
    Version(version::Args),
}

impl Verb {
    /// Whether the log of the process is JSON.
    fn logs_json(&self) -> bool {
        match self {
            Verb::Serve(args) => args.json,
            Verb::Operator(operator::Verb::Run(args)) => args.json,
            _ => false,
        }
    }
}

#[derive(Debug, Subcommand)]
enum LogVerb {
    /// Register a task, so that the sidecars begin to write its log.
    Start(log_start::Args),
    /// Stop tailing for a while; GC is held and the checkpoint stays.
    Pause(log_pause::Args),
    /// Go on with a paused task from its checkpoint.
    Resume(log_resume::Args),
    /// List the registered tasks.
    List(log_list::Args),
    /// Show the tasks and how far their logs reach.
    Status(log_status::Args),
    /// Remove a task; its archive stays.
    Stop(log_stop::Args),
    /// Show the time window that an archive covers.
    Metadata(log_metadata::Args),
    /// Sort the log of an archive, so that restores of a long time read it faster.
    Compact(log_compact::Args),
    /// Remove what of an archive no kept moment needs: old log files and snapshots.
    Truncate(log_truncate::Args),
}

#[derive(Debug, Subcommand)]
enum ConfigVerb {
    /// Check a file.
    Check(config::FileArgs),
    /// Show every key with its value and where that comes from.
    Show(config::FileArgs),
    /// Print the JSON schema of the configuration.
    Schema(config::SchemaArgs),
}

#[derive(Debug, Subcommand)]
enum BackupVerb {
    /// Take a snapshot of transactional data, as `br restore txn` reads it.
    Txn(backup_txn::Args),
    /// Change how fast the stores write snapshots that are being taken.
    Ratelimit(backup_ratelimit::Args),
}

#[derive(Debug, Subcommand)]
enum SnapshotVerb {
    /// Take a snapshot of the cluster now, into the archive of a running log.
    Create(snapshot_create::Args),
}

#[derive(Debug, Subcommand)]
enum BaseVerb {
    /// Make a new snapshot in an archive, of its newest snapshot and the changes since then.
    Make(base_make::Args),
    /// Copy a snapshot out of an archive, with all of its files, for `br restore txn`.
    Export(base_export::Args),
}

#[derive(Debug, Subcommand)]
enum RestoreVerb {
    /// Restore an archive into an empty cluster, up to a point in time.
    Point(Box<restore_point::Args>),
    /// Restore a snapshot alone into an empty cluster: of `backup txn`, ours or BR's.
    Txn(restore_txn::Args),
    /// Show how far a restore is that runs or was interrupted.
    Status(restore_status::Args),
    /// Give up a restore that runs or was interrupted; what was written stays.
    Abort(restore_status::AbortArgs),
    /// Change how fast restores that run send to the stores.
    Ratelimit(restore_ratelimit::Args),
}

#[derive(Debug, Subcommand)]
enum VerifyVerb {
    /// Check every object of an archive: digests, counts, bounds, what is missing or too much.
    Data(verify_data::Args),
    /// Restore a moment into a temporary directory, piece by piece, and see whether it is what the archive holds.
    Restore(Box<verify_restore::Args>),
    /// The same, and compare it with what a running cluster showed then.
    Live(Box<verify_restore::LiveArgs>),
    /// Print the digest over what a running cluster shows at one moment.
    Scan(verify_scan::Args),
}

/// What a verb gives back.
pub type Outcome = Result<Exit, Failure>;

/// Parses the arguments of the process, runs the verb and gives its exit code.
pub fn main() -> ExitCode {
    run(std::env::args_os())
}

/// [`main`] with the arguments given, program name first.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    // Looked for here as well, since a command line that cannot be parsed has to be answered too.
    let json = args.iter().any(|arg| arg == "--json");
    let cli = match Cli::try_parse_from(args) {
        Ok(cli) => cli,
        Err(error) if json && error.use_stderr() => return end(Err(misused(&error)), json),
        Err(error) if error.use_stderr() => {
            // Nothing is left to do when even that cannot be printed.
            let _ = error.print();
            return ExitCode::from(Code::BadArguments.exit() as u8);
        }
        Err(help) => {
            output::written(help.print());
            return end(Ok(Exit::Ok), json);
        }
    };
    if let Some(file) = cli.result_file {
        result_file::keep_in(file);
    }
    open_files::allow_all();
    logs::init(cli.verb.logs_json());
    let _flush = FlushAtEnd;
    if let Err(reason) = time::local_zone() {
        let note = format!("times are shown in UTC: {reason}");
        match cli.verb {
            Verb::Serve(_) | Verb::Operator(operator::Verb::Run(_)) => tracing::warn!("{note}"),
            _ => output::say(&format!("note: {note}")),
        }
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return end(Err(Failure::from_error(Code::Internal, &error)), json),
    };
    let outcome = runtime.block_on(dispatch(cli.verb));
    // Threads that wait for a storage that hangs must not keep the process.
    runtime.shutdown_timeout(Duration::from_secs(1));
    end(outcome, json)
}

/// What clap found wrong, without its usage lines.
fn misused(error: &clap::Error) -> Failure {
    let text = error.to_string();
    let what = text.split("\n\n").next().unwrap_or_default();
    let what = what.strip_prefix("error: ").unwrap_or(what);
    Failure::new(Code::BadArguments, what.replace('\n', " "))
}

async fn dispatch(verb: Verb) -> Outcome {
    match verb {
        Verb::Serve(args) => boxed(|| serve::run(args)).await,
        Verb::Log(LogVerb::Start(args)) => interruptible(|| log_start::run(args)).await,
        Verb::Log(LogVerb::Status(args)) => interruptible(|| log_status::run(args)).await,
        Verb::Log(LogVerb::Stop(args)) => interruptible(|| log_stop::run(args)).await,
        Verb::Log(LogVerb::Metadata(args)) => interruptible(|| log_metadata::run(args)).await,
        Verb::Log(LogVerb::Compact(args)) => interruptible(|| log_compact::run(args)).await,
        Verb::Log(LogVerb::Truncate(args)) => interruptible(|| log_truncate::run(args)).await,
        Verb::Backup(BackupVerb::Txn(args)) => interruptible(|| backup_txn::run(args)).await,
        Verb::Backup(BackupVerb::Ratelimit(args)) => {
            interruptible(|| backup_ratelimit::run(args)).await
        }
        Verb::Snapshot(SnapshotVerb::Create(args)) => {
            interruptible(|| snapshot_create::run(args)).await
        }
        Verb::Base(BaseVerb::Make(args)) => interruptible(|| base_make::run(args)).await,
        Verb::Base(BaseVerb::Export(args)) => interruptible(|| base_export::run(args)).await,
        Verb::Restore(RestoreVerb::Txn(args)) => boxed(|| restore_txn::run(args)).await,
        Verb::Restore(RestoreVerb::Point(args)) => boxed(|| restore_point::run(*args)).await,
        Verb::Restore(RestoreVerb::Status(args)) => {
            interruptible(|| restore_status::run(args)).await
        }
        Verb::Restore(RestoreVerb::Abort(args)) => {
            interruptible(|| restore_status::abort(args)).await
        }
        Verb::Restore(RestoreVerb::Ratelimit(args)) => {
            interruptible(|| restore_ratelimit::run(args)).await
        }
        Verb::Keep(args) => interruptible(|| keep::run(args)).await,
        Verb::Release(args) => interruptible(|| keep::release(args)).await,
        Verb::Check(args) => interruptible(|| check::run(args)).await,
        Verb::Diagnose(args) => interruptible(|| diagnose::run(args)).await,
        Verb::View(args) => boxed(|| view::run(*args)).await,
        Verb::Get(args) => interruptible(|| reading(args.past.url(), get::run(*args))).await,
        Verb::Scan(args) => interruptible(|| reading(args.past.url(), scan::run(*args))).await,
        Verb::History(args) => {
            interruptible(|| reading(args.past.url(), history::run(*args))).await
        }
        Verb::Diff(args) => interruptible(|| reading(args.past.url(), diff::run(*args))).await,
        Verb::Estimate(args) => interruptible(|| estimate::run(args)).await,
        Verb::Gaps(args) => {
            interruptible(|| reading(args.storage.storage.clone(), gaps::run(args))).await
        }
        Verb::Archive(verb) => interruptible(|| archive::run(verb)).await,
        Verb::Volumes(args) => boxed(|| volumes::run(*args)).await,
        Verb::SpeedTest(args) => boxed(|| speed_test::run(args)).await,
        Verb::Status(args) => interruptible(|| status::run(args)).await,
        Verb::Log(LogVerb::Pause(args)) => interruptible(|| log_pause::run(args)).await,
        Verb::Log(LogVerb::Resume(args)) => interruptible(|| log_resume::run(args)).await,
        Verb::Log(LogVerb::List(args)) => interruptible(|| log_list::run(args)).await,
        Verb::Config(ConfigVerb::Check(args)) => config::check(args),
        Verb::Config(ConfigVerb::Show(args)) => config::show(args),
        Verb::Config(ConfigVerb::Schema(args)) => config::schema(args),
        Verb::Operator(verb) => boxed(|| operator::run(verb)).await,
        Verb::Explain(args) => explain::run(args),
        Verb::Completions(args) => completions::run(args),
        Verb::Man(args) => man::run(args),
        Verb::Version(args) => version::run(args),
        Verb::Verify(VerifyVerb::Data(args)) => interruptible(|| verify_data::run(args)).await,
        Verb::Verify(VerifyVerb::Restore(args)) => {
            interruptible(|| verify_restore::run(*args)).await
        }
        Verb::Verify(VerifyVerb::Live(args)) => {
            interruptible(|| verify_restore::run_live(*args)).await
        }
        Verb::Verify(VerifyVerb::Scan(args)) => interruptible(|| verify_scan::run(args)).await,
    }
}

/// Creates the future of a verb outside of [`dispatch`]. Without optimization, its stack frame would hold those of all verbs: 4 MiB.
fn boxed<F: Future<Output = Outcome>>(verb: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::pin(verb())
}

/// Ends a verb at a signal. `serve`, `restore point` and `speed-test` have their own way.
async fn interruptible<F: Future<Output = Outcome>>(verb: impl FnOnce() -> F) -> Outcome {
    let mut interrupt = Interrupt::listen()?;
    let watch = tokio::spawn(end_if_stuck(Interrupt::listen()?));
    let outcome = tokio::select! {
        outcome = boxed(verb) => outcome,
        () = interrupt.received() => Err(Failure::new(Code::Interrupted, "interrupted")
            .effect("what was written so far stays; the verb can be run again")),
    };
    watch.abort();
    outcome
}

/// Ends the process if a verb does not notice a signal, because it waits for whoever reads its output.
async fn end_if_stuck(mut interrupt: Interrupt) {
    interrupt.received().await;
    tokio::time::sleep(STUCK_OUTPUT).await;
    std::process::exit(Exit::Interrupted as i32);
}

fn end(outcome: Outcome, json: bool) -> ExitCode {
    let exit = match output::end(outcome) {
        Ok(exit) => exit,
        Err(failure) => {
            output::failure(&failure, json);
            failure.exit()
        }
    };
    ExitCode::from(exit as u8)
}
