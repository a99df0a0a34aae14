//! The command line: verbs, exit codes, what goes to stdout and what to stderr. One file a verb;
//! a verb returns an [`Exit`] or a [`Failure`], and only this file prints failures and ends the
//! process.

mod archive;
mod args;
mod argument_secrets;
mod backup_txn;
mod base_export;
mod check;
mod command_line;
mod completeness_report;
mod completions;
mod config;
mod defaults;
mod diagnose;
mod diff;
mod diff_paths;
#[cfg(test)]
mod documents;
mod estimate;
mod explain;
mod gaps;
mod get;
mod help;
mod history;
mod interrupt;
mod keep;
mod keep_args;
mod key;
mod key_args;
mod log_compact;
mod log_flush;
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
mod metrics_page;
mod open_files;
mod operator;
pub(crate) mod output;
mod past_args;
mod path_args;
mod present_args;
mod progress;
mod progress_log;
mod protection_advice;
#[cfg(test)]
mod quoted_command_tests;
mod ratelimit;
mod reading;
mod repeated_warnings;
mod restore_abort;
mod restore_checks;
mod restore_display;
mod restore_point;
mod restore_result;
mod restore_rewind;
mod restore_status;
mod restore_txn;
mod result_file;
mod scan;
mod serve;
mod snapshot_create;
mod snapshot_from_archive;
mod snapshot_list;
mod speed_test;
mod standby;
mod status;
mod tables;
mod unsafe_version_args;
mod variables;
mod verify_data;
mod verify_restore;
mod verify_scan;
mod version;
mod versions;
mod view;
mod volume_args;
mod volumes;
mod volumes_bursts;
mod volumes_check;
mod volumes_find;
mod volumes_hide;
mod volumes_history;
mod volumes_ls;
mod volumes_own;
mod volumes_recover;
mod volumes_undelete;
mod volumes_undo;
mod wrong_location;

use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use pitr_daemon::stderr::FlushAtEnd;
use pitr_failure::{Code, Exit, Failure};
use pitr_notation::time;
use pitr_tikv::cluster::rate::Limited;

use self::interrupt::Interrupt;
use self::reading::reading;
use self::wrong_location::Locations;
use help::WithOverview;

/// How long a verb may take to notice a signal.
const STUCK_OUTPUT: Duration = Duration::from_secs(5);

/// Name of the binary.
const NAME: &str = "tikv-pitr";

/// Point-in-time recovery for TiKV: logs every change to object storage, and restores the data to any second.
#[derive(Debug, Parser)]
#[command(name = NAME, version, max_term_width = 100, with_overview())]
struct Cli {
    /// Also write the last JSON document to this file, shortened to 4096 bytes. Kubernetes shows `/dev/termination-log` in the status of
    /// a pod.
    #[arg(long, value_name = "FILE", hide_short_help = true)]
    result_file: Option<PathBuf>,
    /// Take the cluster, the archive, the certificates and the keys from this configuration file of `serve`. Flags take precedence.
    // `defaults` has read it before the command line is parsed.
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    config: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Protect a cluster: log changes, take snapshots, apply retention.
    Serve(Box<serve::Args>),
    /// Show whether the cluster is protected, and what can be restored.
    Status(status::Args),
    /// Check the cluster, the storage and the configuration.
    Check(check::Args),
    /// Start, stop, pause and truncate logs by hand.
    #[command(subcommand)]
    Log(LogVerb),
    /// Take a standalone snapshot of a running cluster.
    #[command(subcommand)]
    Backup(BackupVerb),
    /// Create, list and export the snapshots of an archive.
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Restore a cluster or a JuiceFS volume to a point in time.
    #[command(subcommand)]
    Restore(RestoreVerb),
    /// Maintain a warm standby cluster, and fail over to it.
    #[command(subcommand)]
    Standby(Box<standby::Verb>),
    /// Verify an archive, or test a restore.
    #[command(subcommand)]
    Verify(VerifyVerb),
    /// Serve a point in time as a read-only cluster.
    View(Box<view::Args>),
    /// Print the value of a key at a point in time.
    Get(Box<get::Args>),
    /// List keys and values at a point in time.
    Scan(Box<scan::Args>),
    /// List all versions of a key.
    History(Box<history::Args>),
    /// List changes between two times, or find when a folder was deleted.
    Diff(Box<diff::Args>),
    /// Report changes that are missing from an archive.
    Gaps(gaps::Args),
    /// Estimate the monthly cost and the restore time.
    Estimate(estimate::Args),
    /// Protect a point in time from deletion, or list the protected ones.
    Keep(Box<keep::Args>),
    /// Remove a pin or a name that `keep` created.
    Release(keep::ReleaseArgs),
    /// List and rotate the master keys of an encrypted archive.
    #[command(subcommand)]
    Key(key::Command),
    /// Inspect, copy or repair an archive.
    #[command(subcommand)]
    Archive(archive::Verb),
    /// List JuiceFS volumes, and find and recover deleted files.
    Volumes(Box<volumes::Args>),
    /// Get back TiDB tables and rows, without a cluster.
    #[command(subcommand)]
    Tables(Box<tables::Verb>),
    /// Collect a support bundle without secrets.
    Diagnose(diagnose::Args),
    /// Measure the speed of this machine and a storage.
    SpeedTest(speed_test::Args),
    /// Check or show a configuration file.
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Protect clusters on Kubernetes.
    #[command(subcommand)]
    Operator(operator::Verb),
    /// Explain an error code, or list all codes.
    Explain(explain::Args),
    /// Print a shell completion script.
    Completions(completions::Args),
    /// Print or install the manual pages.
    Man(man::Args),
    /// Print the version and the supported formats.
    Version(version::Args),
}

impl Verb {
    /// Whether the log of the process is JSON.
    fn logs_json(&self) -> bool {
        match self {
            Verb::Serve(args) => args.json,
            Verb::Operator(operator::Verb::Run(args)) => args.json,
            Verb::Standby(verb) => verb.logs_json(),
            Verb::Archive(archive::Verb::Copy(args)) => args.logs_json(),
            _ => false,
        }
    }

    fn log_filter(&self) -> &'static str {
        const WITH_RETRIES: &str = "info,restore_retries=debug";
        match self {
            Verb::Restore(RestoreVerb::Point(args)) if args.output.verbose => WITH_RETRIES,
            Verb::Restore(RestoreVerb::Txn(args)) if args.output.verbose => WITH_RETRIES,
            // These report every failure themselves, and their verdict has to come first.
            Verb::Status(_) | Verb::Log(LogVerb::Status(_)) | Verb::Check(_) => "error",
            _ => "info",
        }
    }
}

#[derive(Debug, Subcommand)]
enum LogVerb {
    /// Start or continue a log.
    Start(Box<log_start::Args>),
    /// Flush the logs, and wait until the archive has every change so far.
    Flush(log_flush::Args),
    /// Pause a log. GC stays blocked at its checkpoint.
    Pause(log_pause::Args),
    /// Resume a paused log from its checkpoint.
    Resume(log_resume::Args),
    /// List the log tasks.
    List(log_list::Args),
    /// Show the progress of each log.
    Status(log_status::Args),
    /// Stop a log. Its archive remains.
    Stop(log_stop::Args),
    /// Show the time range of an archive.
    Metadata(log_metadata::Args),
    /// Sort a long log, so that restores read it faster.
    Compact(log_compact::Args),
    /// Delete log files and snapshots outside the retention period.
    Truncate(log_truncate::Args),
}

#[derive(Debug, Subcommand)]
enum ConfigVerb {
    /// Check a configuration file.
    Check(config::FileArgs),
    /// Show every setting with its value and origin.
    Show(config::FileArgs),
    /// Print the JSON schema of the configuration.
    Schema(config::SchemaArgs),
}

#[derive(Debug, Subcommand)]
enum BackupVerb {
    /// Take a snapshot of a running cluster, in the format of `br backup txn`.
    Txn(Box<backup_txn::Args>),
    /// Change the rate limit of snapshots in progress.
    #[command(after_help = ratelimit::BACKUP_EXAMPLES)]
    Ratelimit(ratelimit::Args),
}

#[derive(Debug, Subcommand)]
enum SnapshotVerb {
    /// Add a snapshot to an archive now.
    Create(Box<snapshot_create::Args>),
    /// List the snapshots of an archive.
    List(snapshot_list::Args),
    /// Copy a snapshot out of an archive, for `br restore txn`.
    Export(Box<base_export::Args>),
}

#[derive(Debug, Subcommand)]
enum RestoreVerb {
    /// Restore an archive to a point in time.
    Point(Box<restore_point::Args>),
    /// Restore a standalone snapshot into an empty cluster.
    Txn(restore_txn::Args),
    /// Show the progress or the result of the last restore.
    Status(restore_status::Args),
    /// Abort a restore. Data that it has written remains.
    Abort(restore_status::AbortArgs),
    /// Change the rate limit of running restores.
    #[command(after_help = ratelimit::RESTORE_EXAMPLES)]
    Ratelimit(ratelimit::Args),
}

#[derive(Debug, Subcommand)]
enum VerifyVerb {
    /// Read every object of an archive and check its checksum.
    Data(verify_data::Args),
    /// Test a restore in a temporary directory.
    Restore(Box<verify_restore::Args>),
    /// Test a restore, and compare the result with the running cluster.
    Live(Box<verify_restore::LiveArgs>),
    /// Print a digest of the data in a cluster at a point in time.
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
    output::hide_secrets_of(&args);
    let variable = |name: &str| std::env::var_os(name);
    let (mut program, args) = match defaults::complete(Cli::command(), args, variable) {
        Ok(completed) => completed,
        Err(failure) => return end(Err(failure), json),
    };
    let mut warnings = variables::Variables::of_process().command_warnings(&program, &args);
    let matches = program
        .try_get_matches_from_mut(args)
        .inspect(|matches| output::set_arguments(&program, matches));
    let parsed =
        matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, Locations::of(&matches))));
    let (cli, locations) = match parsed {
        Ok(parsed) => parsed,
        Err(error) if json && error.use_stderr() => return end(Err(misused(&error)), json),
        Err(error) if error.use_stderr() => {
            output::usage_error(&error);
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
    logs::init(cli.verb.logs_json(), cli.verb.log_filter());
    let _flush = FlushAtEnd;
    if let Err(reason) = time::local_zone() {
        warnings.push(format!("times are shown in UTC: {reason}"));
    }
    let is_service = matches!(
        cli.verb,
        Verb::Serve(_) | Verb::Operator(operator::Verb::Run(_))
    );
    for text in warnings {
        if is_service {
            tracing::warn!("{text}");
        } else {
            output::say(&format!("warning: {text}"));
        }
    }
    if !is_service {
        pitr_storage::single_writer::require_consent();
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return end(Err(Failure::from_error(Code::Internal, &error)), json),
    };
    let outcome = runtime.block_on(locations.run(Box::pin(dispatch(cli.verb))));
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
        Verb::Serve(args) => boxed(|| serve::run(*args)).await,
        Verb::Log(LogVerb::Start(args)) => interruptible(|| log_start::run(*args)).await,
        Verb::Log(LogVerb::Status(args)) => interruptible(|| log_status::run(args)).await,
        Verb::Log(LogVerb::Stop(args)) => interruptible(|| log_stop::run(args)).await,
        Verb::Log(LogVerb::Metadata(args)) => interruptible(|| log_metadata::run(args)).await,
        Verb::Log(LogVerb::Compact(args)) => interruptible(|| log_compact::run(args)).await,
        Verb::Log(LogVerb::Truncate(args)) => interruptible(|| log_truncate::run(args)).await,
        Verb::Backup(BackupVerb::Txn(args)) => interruptible(|| backup_txn::run(*args)).await,
        Verb::Backup(BackupVerb::Ratelimit(args)) => {
            interruptible(|| ratelimit::run(Limited::Snapshots, args)).await
        }
        Verb::Snapshot(SnapshotVerb::Create(args)) => {
            interruptible(|| snapshot_create::run(*args)).await
        }
        Verb::Snapshot(SnapshotVerb::List(args)) => {
            interruptible(|| snapshot_list::run(args)).await
        }
        Verb::Snapshot(SnapshotVerb::Export(args)) => {
            interruptible(|| base_export::run(*args)).await
        }
        Verb::Restore(RestoreVerb::Txn(args)) => boxed(|| restore_txn::run(args)).await,
        Verb::Restore(RestoreVerb::Point(args)) => boxed(|| restore_point::run(*args)).await,
        Verb::Restore(RestoreVerb::Status(args)) => {
            interruptible(|| restore_status::run(args)).await
        }
        Verb::Restore(RestoreVerb::Abort(args)) => {
            interruptible(|| restore_status::abort(args)).await
        }
        Verb::Restore(RestoreVerb::Ratelimit(args)) => {
            interruptible(|| ratelimit::run(Limited::Restores, args)).await
        }
        Verb::Keep(args) => interruptible(|| keep::run(*args)).await,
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
        Verb::Archive(verb) => boxed(|| archive::run(verb)).await,
        Verb::Standby(verb) => boxed(|| standby::run(*verb)).await,
        Verb::Key(command) => interruptible(|| key::run(command)).await,
        Verb::Volumes(args) => boxed(|| volumes::run(*args)).await,
        Verb::Tables(verb) => boxed(|| tables::run(*verb)).await,
        Verb::SpeedTest(args) => boxed(|| speed_test::run(args)).await,
        Verb::Status(args) => interruptible(|| status::run(args)).await,
        Verb::Log(LogVerb::Flush(args)) => interruptible(|| log_flush::run(args)).await,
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
            .effect("data that was written remains; the command can be run again")),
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
