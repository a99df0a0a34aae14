//! `status`: everything on one page, from PD and from the running sidecars. With `-u` PD says where all of them
//! are; else the one on this machine is asked.

mod details;
mod summary;

use std::time::Duration;

use pitr_buckets::StorageUrl;
use pitr_buckets::storage_url::environment_with;
use pitr_daemon::storage::copy_environment;
use pitr_failure::{Advice, Exit, Failure};
use pitr_tasks::status::health::LAG_LIMIT;
use pitr_tasks::status::{self, Report, Request, WithoutPd, copies, screen};
use schemars::JsonSchema;
use serde::Serialize;

use self::details::{lines_of_sidecar, sidecar_line};
use super::args::{OutputArgs, PdArgs};
use super::{Outcome, output, result_file};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr status -u PD:2379
  tikv-pitr status --watch --verbose -u PD:2379
  tikv-pitr status --max-lag 5m --json -u PD:2379";

/// The error that follows has the cause and the action.
const UNKNOWN: &str = "protected: unknown";

/// Arguments of `status`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Admin address of one sidecar. The command fails if it does not respond. Default: all sidecars registered in PD with `-u`, otherwise
    /// 127.0.0.1:20190.
    #[arg(long, value_name = "HOST:PORT")]
    sidecar: Option<String>,
    /// Show only this task.
    #[arg(long, value_name = "NAME")]
    task_name: Option<String>,
    /// Show only the task that writes to this archive.
    #[arg(short = 's', long, value_name = "URL", conflicts_with = "task_name")]
    storage: Option<StorageUrl>,
    /// Refresh the status at this interval until interrupted. Default interval: 2s.
    #[arg(long, value_name = "INTERVAL", num_args = 0..=1, default_missing_value = "2s",
        value_parser = crate::cli::args::duration)]
    watch: Option<Duration>,
    /// Exit with code 21 if a task lags by more than this duration.
    #[arg(long, value_name = "DURATION", value_parser = crate::cli::args::duration)]
    max_lag: Option<Duration>,
    /// Also read the second copy at this URL. A copy that `serve` maintains is always shown. May be repeated.
    #[arg(long = "copy", value_name = "URL", hide_short_help = true)]
    copies: Vec<String>,
    /// Exit with code 21 if a second copy lags by more than this duration, or if there is none.
    #[arg(long, value_name = "DURATION", value_parser = crate::cli::args::duration, hide_short_help = true)]
    max_copy_lag: Option<Duration>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The full status, or the status of one sidecar if PD is unavailable.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[expect(
    dead_code,
    reason = "both are printed as they are; this is their schema"
)]
pub(super) enum Printed {
    Whole(Box<Report>),
    WithoutPd(Box<WithoutPd>),
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let Some(every) = args.watch else {
        let (report, silent) = match look(&args).await {
            Err(failure) => {
                if failure.exit() == Exit::TryAgain && !args.output.json {
                    output::data(UNKNOWN);
                }
                show_without_pd(&args, &failure).await?;
                return Err(failure);
            }
            looked => looked?,
        };
        args.output.show(&report, || text(&args, &report))?;
        return judge(&args, &report, silent);
    };
    loop {
        match look(&args).await {
            Ok((report, _)) if args.output.json => output::json_line(&report)?,
            Ok((report, _)) => {
                output::new_screen();
                output::data(&text(&args, &report));
            }
            // PD may come back: that is what one watches for.
            Err(failure) if failure.exit() == Exit::TryAgain => {
                if args.sidecar.is_some() && !args.output.json {
                    output::new_screen();
                    show_without_pd(&args, &failure).await?;
                }
                output::failure(&failure, args.output.json);
            }
            Err(failure) => return Err(failure),
        }
        if output::is_refused() {
            return Ok(Exit::Ok);
        }
        tokio::time::sleep(every.max(Duration::from_millis(100))).await;
    }
}

async fn look(args: &Args) -> Result<(Report, Option<Failure>), Failure> {
    let request = Request {
        sidecar: args.sidecar.clone(),
        ask_pd: args.pd.is_given(),
        task_name: args.task_name.clone(),
        storage: args.storage.clone(),
        max_lag: args.max_lag,
        clouds: environment_with(args.storage.as_ref()),
        metadata_urls: args.pd.metadata_urls(),
    };
    let (mut report, silent) = status::look(&args.pd.connect().await?, &request).await?;
    for url in &args.copies {
        let read =
            copies::read(&copy_environment(), url, report.cluster_id, report.now.ts()).await?;
        report.copies.retain(|recorded| recorded.copy != read.copy);
        report.copies.push(read);
    }
    Ok((report, silent))
}

/// The page of the sidecar that was named, if PD is what does not answer.
async fn show_without_pd(args: &Args, failure: &Failure) -> Result<(), Failure> {
    let (Some(address), Exit::TryAgain) = (&args.sidecar, failure.exit()) else {
        return Ok(());
    };
    let Some(report) = status::without_pd(&args.pd.security()?, address, failure).await else {
        return Ok(());
    };
    args.output.show(&report, || {
        let mut lines = vec![sidecar_line(&report.sidecar)];
        for task in report
            .sidecar
            .page
            .iter()
            .flat_map(|page| page.tasks.values())
        {
            lines.push(format!("\ntask {}: {}", task.name, task.state));
            let reached = task.checkpoint.as_ref().map(ToString::to_string);
            let reached = reached.as_deref().unwrap_or("nothing yet");
            lines.push(format!("  recoverable to: {reached}"));
            lines.extend(lines_of_sidecar("here:", task));
        }
        lines.join("\n")
    })
}

fn judge(args: &Args, report: &Report, silent: Option<Failure>) -> Outcome {
    if let Err(failure) = report.protection.judge_history_and_lag() {
        return already_shown(args, failure);
    }
    if let Some(limit) = args.max_copy_lag {
        copies::judge(&report.copies, limit)?;
    }
    match (silent, report.protection.judge()) {
        (Some(failure), _) if args.sidecar.is_some() => Err(failure),
        (_, Err(failure)) => already_shown(args, failure),
        (_, Ok(())) => Ok(Exit::Ok),
    }
}

/// Ends with the exit code of a failure whose cause and action the text has given.
fn already_shown(args: &Args, failure: Failure) -> Outcome {
    if args.output.json || args.output.verbose {
        return Err(failure);
    }
    result_file::keep_failure(&failure);
    Ok(failure.exit())
}

fn text(args: &Args, report: &Report) -> String {
    let render = |advice: &Advice| output::advice(advice);
    if !args.output.verbose && args.sidecar.is_none() {
        return screen::text(report, &render);
    }
    let mut lines = screen::verdict(&report.protection, &render);
    let lag_limit = args.max_lag.unwrap_or(LAG_LIMIT);
    lines.extend(summary::lines(report, &lines.join("\n"), lag_limit));
    lines.extend(details::lines(report, args.output.verbose));
    lines.join("\n")
}
