//! `standby status` and `standby reload`.

use std::time::Duration;

use pitr_failure::{Exit, advice, command};
use pitr_notation::time;
use pitr_standby::state::{Role, State};
use pitr_standby::status::{MAX_LAG, StandbyStatus};

use crate::cli::args::{OutputArgs, PdArgs};
use crate::cli::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr standby status -u STANDBY_PD:2379
  tikv-pitr standby status -u STANDBY_PD:2379 --max-lag 1m --json

The exit code is 21 if the standby is behind, has no follower or could not take clients, and 20 if
its data may be wrong.";

const RELOAD_EXAMPLES: &str = "\
Examples:
  tikv-pitr standby reload -u STANDBY_PD:2379

This discards whatever clients have written to the standby; stop them first. The follower does the
work. After an interrupted promotion, the command cancels that instead.";

/// Arguments of `standby status`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Exit with code 21 if the lag exceeds the delay by more than this. Default: 10m.
    #[arg(long, value_name = "DURATION", value_parser = crate::cli::args::duration)]
    max_lag: Option<Duration>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `standby reload`.
#[derive(Debug, clap::Args)]
#[command(after_help = RELOAD_EXAMPLES)]
pub struct ReloadArgs {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: Args) -> Outcome {
    let status = StandbyStatus::read(&args.pd.connect().await?).await?;
    args.output.show(&status, || text(&status))?;
    output::warn_of(&status.warnings);
    status
        .judge(args.max_lag.unwrap_or(MAX_LAG))
        .map(|()| Exit::Ok)
}

pub(super) async fn reload(args: ReloadArgs) -> Outcome {
    let cluster = args.pd.connect().await?;
    let was_promoting = matches!(State::require(&cluster).await?.role, Role::Requested(_));
    pitr_standby::request_reload(&cluster).await?;
    let status = StandbyStatus::poll(&cluster).await?;
    let text = || {
        if was_promoting {
            return "the promotion is cancelled, and followers continue".to_owned();
        }
        output::advice(advice![
            "the reload is requested; ",
            command!["standby status", Cluster],
            " shows when the follower has completed it"
        ])
    };
    args.output.show(&status, text)?;
    Ok(Exit::Ok)
}

fn text(status: &StandbyStatus) -> String {
    let span = |seconds| humantime::format_duration(Duration::from_secs(seconds)).to_string();
    let comparison = status.last_comparison.as_ref();
    let lines = [
        ("standby", Some(status.phase.as_str().to_owned())),
        ("archive", Some(status.archive.clone())),
        (
            "follower",
            Some(status.follower.clone().unwrap_or_else(|| "none".to_owned())),
        ),
        (
            "position",
            Some(
                status
                    .position
                    .as_ref()
                    .map_or("none yet".to_owned(), |at| time::line(at.ts())),
            ),
        ),
        ("lag", status.lag_seconds.map(span)),
        (
            "delay",
            (status.delay_seconds > 0).then(|| span(status.delay_seconds)),
        ),
        (
            "promotion",
            status
                .promotion_seconds
                .map(|seconds| format!("about {}", span(seconds))),
        ),
        (
            "compared",
            comparison.map(|last| {
                format!(
                    "{}: {} of {} keys differed",
                    last.ended.local, last.differences, last.keys
                )
            }),
        ),
        (
            "pinned",
            Some(
                status
                    .pinned
                    .as_ref()
                    .map_or("no".to_owned(), |at| at.local.clone()),
            ),
        ),
        (
            "reloads",
            status
                .reload_reason
                .as_ref()
                .map(|reason| format!("{} completed; the latest reason: {reason}", status.reloads)),
        ),
        ("not ready", status.obstacles.first().cloned()),
        ("problem", status.problem.clone()),
        ("diverged", status.divergence.clone()),
    ];
    let line = |(name, value): (&str, Option<String>)| {
        Some(format!("{:11}{}", format!("{name}:"), value?))
    };
    lines
        .into_iter()
        .filter_map(line)
        .collect::<Vec<_>>()
        .join("\n")
}
