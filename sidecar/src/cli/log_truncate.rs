//! `log truncate`: removes what of an archive no kept moment needs. Needs the storage alone.

use std::path::PathBuf;

use pitr_archive::Archive;
use pitr_catalog::states::{PolicyChange, store};
use pitr_catalog::{Timeline, catalog};
use pitr_daemon::config::Config;
use pitr_daemon::storage;
use pitr_failure::{Exit, Failure};
use pitr_notation::time::{self, local_now};
use pitr_reader::checkpoint_or;
use pitr_retention::long_term::{LongTermPlan, StateAction};
use pitr_retention::{Keep, Retention, RetentionReport, stored_period};

use super::args::{OutputArgs, StorageArgs, or_name_at, retention_point};
use super::config::bad;
use super::keep_args::KeepArgs;
use super::key_args::KeyArgs;
use super::verify_restore::RoomArgs;
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log truncate --until -7d -s s3://BUCKET/prod
  tikv-pitr log truncate --until -7d --yes -s s3://BUCKET/prod
  tikv-pitr log truncate --keep-daily 14 --yes -s s3://BUCKET/prod
  tikv-pitr log truncate --until -7d --keep-monthly 12 --keep-yearly 7 --yes -s s3://BUCKET/prod

Points in time protected by `keep` are retained. `serve` truncates automatically if it has
`--retention`. The archive stores the policy for long-term states, and later truncations follow it
without the flags. With both `--until` and `--keep-daily`, both hold. Without `--until` or `--keep-daily`, the log is not truncated.";

/// Arguments of `log truncate`.
#[derive(Debug, clap::Args)]
#[group(id = "keep", required = true, args = ["until", "keep_daily", "keep_weekly", "keep_monthly", "keep_yearly", "keep_timezone"])]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// Retain every point in time from this one on: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`,
    /// `-10m`, Unix time, a TSO, a name. A duration such as `-7d` counts back from the end of the log.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Retain the newest snapshot of each of the last N days that have one, and every point in time since the oldest of them. If N is above
    /// 1, a history of less than N days is not truncated.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep_daily: Option<u16>,
    #[command(flatten)]
    policy: KeepArgs,
    /// Confirm that `--keep-weekly`, `--keep-monthly` or `--keep-yearly` may lower the stored count, which deletes the older states,
    /// and that `--until` may lower the stored retention period.
    #[arg(long)]
    shorten_policy: bool,
    /// Delete the data, after verifying the snapshots that replace it. Without this flag, only print the plan.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[arg(from_global)]
    config: Option<PathBuf>,
}

impl Args {
    /// Returns the file of `--config`, unless it describes another archive.
    async fn config_of(&self, timeline: &Timeline) -> Result<Option<Config>, Failure> {
        let Some(file) = &self.config else {
            return Ok(None);
        };
        let config = Config::load(file).map_err(|error| bad(file, &error))?;
        let Some(url) = &config.storage.url else {
            return Ok(Some(config));
        };
        // One archive can have several URLs.
        let log_of = |archive: &Archive| {
            archive
                .info
                .backup_meta
                .as_ref()
                .map(|it| (it.cluster_id, it.start_ts))
        };
        let effect = "nothing was removed, because the `keep-*` settings of the file may concern this archive";
        let named = async { catalog::open(&url.open_existing()?).await };
        match named.await {
            Ok(named) => Ok((log_of(&named) == log_of(timeline.archive())).then_some(config)),
            Err(_) if !config.has_keep_policy() => Ok(None),
            Err(failure) => Err(failure.effect(effect)),
        }
    }
}

/// Runs the verb. Given again after it was ended, it goes on.
pub async fn run(args: Args) -> Outcome {
    let until = match args.until.as_deref() {
        Some(text) => Some(or_name_at(retention_point(text), text, &args.storage.storage).await?),
        None => None,
    };
    let archive = args.keys.attach_to(&args.storage.storage)?;
    let timeline = storage::timeline(&archive, args.room.env(), args.room.temp_dir()).await?;
    // Not from now: a log that was stopped would lose one more day each night.
    let end = timeline.info().log_max.unwrap_or_else(local_now);
    let since = until.map(|until| checkpoint_or(timeline.archive(), Some(&until), end));
    let since = since.transpose()?;
    let period = since.map(|since| time::lag(end, since));
    let keep = match (since, args.keep_daily) {
        (Some(ts), Some(days)) => Keep::SinceAndDaily(ts, days.into()),
        (Some(ts), None) => Keep::Since(ts),
        (None, Some(days)) => Keep::Daily(days.into()),
        (None, None) => Keep::Everything,
    };
    let mut change = PolicyChange {
        may_shorten: args.shorten_policy,
        ..args.policy.change()
    };
    let config = args.config_of(&timeline).await?;
    if let Some(config) = &config {
        let stored = store::read(timeline.storage()).await?.policy;
        change = change.or_raising(&config.keep_policy(), &stored);
    }
    let storage = timeline.storage().clone();
    let bar = progress::spinner("reading metadata");
    let planned = Retention::plan_with(timeline, keep, change).await;
    bar.finish_and_clear();
    let planned = planned?;
    if let Some(period) = config.and_then(|config| config.retention)
        && let Some(begin) = &planned.report().log_begins
        && time::lag(end, begin.ts()) < period.get()
    {
        args.output.warn(&[format!(
            "the flags retain less than `retention = \"{period}\"` in the configuration file"
        )]);
    }
    let report = match args.yes {
        true => {
            let bar = progress::counter("flushes deleted");
            planned.carry_out(|| bar.inc(1)).await?
        }
        false => planned.report().clone(),
    };
    if let Some(period) = period.filter(|_| args.yes && args.shorten_policy)
        && stored_period::shorten(&catalog::open(&storage).await?, period).await?
    {
        let period = time::period(period.as_secs());
        output::say(&format!("the stored retention period is now {period}"));
    }
    args.output
        .show(&report, || text(&report, args.output.verbose))?;
    let has_changes = report.log_begins.is_some()
        || !report.snapshots_removed.is_empty()
        || (report.long_term.as_ref()).is_some_and(LongTermPlan::has_changes);
    if !report.done && has_changes {
        output::say("nothing was deleted yet: run the command again with `--yes`");
    }
    Ok(Exit::Ok)
}

fn text(report: &RetentionReport, verbose: bool) -> String {
    let list = |snapshots: &[time::Shown]| match snapshots {
        [] => "none".to_owned(),
        _ => {
            let shown = snapshots.iter().map(|at| at.local.clone());
            shown.collect::<Vec<_>>().join(", ")
        }
    };
    // With the TSO: a time alone is rounded down to the millisecond, which is before the first restorable point.
    let point = |at: &Option<time::Shown>, none: &str| {
        at.as_ref().map_or(none.to_owned(), ToString::to_string)
    };
    let deleted = if report.done {
        "deleted:"
    } else {
        "to delete:"
    };
    let mut text = format!(
        "restorable from:     {}\nlog starts:          {}\nsnapshots retained:  {}\nsnapshots {deleted:<10} {}\n\
         log {deleted:<16} {} in {} files",
        point(
            &report.restorable_from,
            "not restorable without an external snapshot"
        ),
        point(&report.log_begins, "unchanged"),
        list(&report.snapshots_kept),
        list(&report.snapshots_removed),
        output::bytes(report.log_bytes),
        report.log_files
    );
    if verbose {
        text.push_str(&format!(" of {} flushes", report.flushes));
    }
    if report.files_kept > 0 {
        text.push_str(&format!(
            "\nshared files:        {} in {} files of old snapshots are retained because newer snapshots use them",
            output::bytes(report.bytes_kept),
            report.files_kept
        ));
    }
    if let Some(plan) = &report.long_term {
        text.push_str(&long_term_text(plan, report.done));
    }
    if let Some(note) = &report.note {
        text.push_str(&format!("\nnote: {note}"));
    }
    text
}

fn long_term_text(plan: &LongTermPlan, is_done: bool) -> String {
    let mut text = format!("\nlong-term states:    {}", plan.policy);
    for state in &plan.states {
        let action = match (state.action, is_done) {
            (StateAction::Create, false) => "to create:",
            (StateAction::Create, true) => "created:",
            (StateAction::Retain, _) => "retained:",
            (StateAction::Delete, false) => "to delete:",
            (StateAction::Delete, true) => "deleted:",
        };
        let size = match (state.own_bytes, state.full_bytes) {
            (Some(bytes), _) => format!("{} not shared", output::bytes(bytes)),
            (None, Some(bytes)) => format!("about {} if it shares nothing", output::bytes(bytes)),
            (None, None) => "size unknown".to_owned(),
        };
        let rules = match state.kept_by.as_slice() {
            [] => "expired".to_owned(),
            rules => rules.join(", "),
        };
        let at = &state.at.local;
        text.push_str(&format!("\n  {action:<18} {at}  {rules} ({size})"));
        for note in &state.notes {
            text.push_str(&format!("\n{:21}{note}", ""));
        }
    }
    for note in &plan.notes {
        text.push_str(&format!("\nnote: {note}"));
    }
    text
}
