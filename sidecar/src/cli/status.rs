//! `status`: everything on one page, from PD and from the running sidecars. With `-u` PD says where all of them
//! are; else the one on this machine is asked.

use std::time::Duration;

use pitr_operations::cluster::members::StoreStatus;
use pitr_operations::cluster::task_state::{self, StateOnStore};
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::log::status::TaskReport;
use pitr_operations::status::health::{self, LAG_LIMIT, TaskFacts};
use pitr_operations::status::sidecar_status::{SidecarStatus, TaskStatus};
use pitr_operations::status::{self, copies};
use pitr_operations::status::{Report, Request, SidecarReport, WithoutPd};
use pitr_operations::timeline::archive_cost::StoredBytes;
use pitr_operations::timeline::last_proof::LastProof;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs};
use super::{Outcome, estimate, output};
use crate::storage::{copy_environment, environment};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr status -u PD:2379
  tikv-pitr status --watch -u PD:2379
  tikv-pitr status --max-lag 5m --json -u PD:2379";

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
                show_without_pd(&args, &failure).await?;
                return Err(failure);
            }
            looked => looked?,
        };
        args.output.show(&report, || text(&report))?;
        return judge(&args, &report, silent);
    };
    loop {
        match look(&args).await {
            Ok((report, _)) if args.output.json => output::json_line(&report)?,
            Ok((report, _)) => {
                output::new_screen();
                output::data(&text(&report));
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
        max_lag: args.max_lag,
        clouds: environment(),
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
    report.protection.judge_history_and_lag()?;
    if let Some(limit) = args.max_copy_lag {
        copies::judge(&report.copies, limit)?;
    }
    match silent {
        Some(failure) if args.sidecar.is_some() => Err(failure),
        _ => report.protection.judge().map(|()| Exit::Ok),
    }
}

/// In the order of the admin page: can one restore, and to when; then how the logs are; then every store.
fn text(report: &Report) -> String {
    let because = report.protection.to_string();
    let mut lines = vec![because.clone()];
    let notes = report.restore.iter().chain(&report.notes);
    lines.extend(notes.map(|note| format!("note: {note}")));
    if report.tasks.is_empty() {
        lines.push("\nno task is registered".to_owned());
    }
    for task in &report.tasks {
        lines.push(String::new());
        task_lines(task, &because, &mut lines);
        for sidecar in &report.sidecars {
            let page = sidecar.page.as_ref();
            let here = page.and_then(|page| page.tasks.get(&task.name));
            let place = match sidecar.store_id {
                Some(store) => format!("store {store}:"),
                None => "here:".to_owned(),
            };
            lines.extend(
                here.into_iter()
                    .flat_map(|here| lines_of_sidecar(&place, here)),
            );
        }
    }
    lines.push(String::new());
    lines.extend(
        report
            .copies
            .iter()
            .map(|copy| format!("copy:         {copy}")),
    );
    lines.extend(report.stores.iter().map(|store| store_line(store, report)));
    lines.extend(report.sidecars.iter().map(sidecar_line));
    lines.push(format!("cluster:      {}", report.cluster_id));
    lines.push(format!("now:          {}", report.now));
    let gc = match report.gc_safe_point.tso {
        0 => "none yet".to_owned(),
        _ => report.gc_safe_point.to_string(),
    };
    lines.push(format!("GC safepoint: {gc}"));
    lines.join("\n")
}

fn store_line(store: &StoreStatus, report: &Report) -> String {
    let who = match &store.sidecar {
        Some(member) => member.to_string(),
        None if is_logged_by_tikv(store.store_id, &report.tasks) => {
            "TiKV writes the log itself".to_owned()
        }
        None => {
            let who = "no sidecar is connected to PD: none is running, or it cannot reach PD";
            let reader = reader_of(store.store_id, &report.tasks);
            let reader = reader.map(|id| format!("; the sidecar of store {id} captures it"));
            format!("{who}{}", reader.unwrap_or_default())
        }
    };
    format!("store {}:      {who}", store.store_id)
}

fn is_logged_by_tikv(store_id: u64, tasks: &[TaskReport]) -> bool {
    let mut places = tasks.iter().flat_map(|task| &task.stores);
    places.any(|place| place.store_id == store_id && place.state == StateOnStore::LoggedByTikv)
}

fn reader_of(store_id: u64, tasks: &[TaskReport]) -> Option<u64> {
    let mut places = tasks.iter().flat_map(|task| &task.stores);
    places.find_map(|place| place.read_from.filter(|_| place.store_id == store_id))
}

fn sidecar_line(sidecar: &SidecarReport) -> String {
    let serves_no_store =
        |page: &SidecarStatus| page.cluster_id.is_some() && page.store_id.is_none();
    let name = if sidecar.page.as_ref().is_some_and(serves_no_store) {
        "coordinator:"
    } else {
        "sidecar:"
    };
    let what = match (&sidecar.page, &sidecar.problem) {
        (Some(page), _) => {
            let waits = match page.waiting_for.is_empty() {
                true => String::new(),
                false => format!(", waiting for {}", page.waiting_for),
            };
            let store = page.store_id.map(|id| format!(", store {id}"));
            format!(
                "version {}{}{waits}",
                page.version,
                store.unwrap_or_default()
            )
        }
        (None, problem) => problem.clone().unwrap_or_default(),
    };
    format!("{name:<13} {what} at {}", sidecar.address)
}

fn task_lines(task: &TaskReport, because: &str, lines: &mut Vec<String>) {
    lines.push(format!("task {}: {}", task.name, task.status));
    lines.push(format!("  {}", task.window_sentence()));
    let proof = task.archive.last_proof.as_ref();
    lines.extend(task.window().doubt_lines().map(|line| format!("  {line}")));
    lines.extend(
        task.archive
            .br
            .iter()
            .flat_map(|br| br.lines(&task.storage))
            .map(|line| format!("  {line}")),
    );
    let facts = TaskFacts::of_report(task);
    for cause in health::assess(&facts, LAG_LIMIT) {
        if cause.archive_part().is_some() {
            lines.push(format!("  problem:     {cause}"));
            lines.push(format!("  action:      {}", cause.action(&facts)));
        }
    }
    lines.push(format!("  lag:         {:.1} s", task.lag_seconds));
    if let Some(proof) = proof {
        let LastProof {
            verb,
            at,
            until,
            outcome,
            ..
        } = proof;
        lines.push(format!(
            "  last check:  {outcome}, by `{verb}` at {}, up to {}",
            at.local, until.local
        ));
    }
    for run in &task.archive.verifications {
        let verb = format!("verify {}:", run.kind.as_str());
        lines.push(format!("  {verb:<12} {}", run.line()));
    }
    if let Some(seconds) = task.archive.restore_seconds {
        let takes = humantime::format_duration(Duration::from_secs(seconds));
        lines.push(format!(
            "  restore:     takes about {takes}, based on the last `verify restore`"
        ));
    }
    lines.push(format!("  storage:     {}", task.storage));
    if let Some(cost) = &task.archive.cost {
        let StoredBytes {
            log,
            snapshots,
            indexes,
        } = cost.stored_bytes;
        let (size, more) = (log + snapshots + indexes, cost.monthly.log_bytes);
        lines.push(format!(
            "  size:        {}; in a month, the log adds about {} and {} write requests",
            output::bytes(size),
            estimate::rounded_bytes(more, 2),
            estimate::rounded(cost.monthly.write_requests as f64, 2)
        ));
    }
    if let Some(pause) = &task.extra_pause_information {
        lines.push(format!("  paused:      {}", pause.one_line()));
    }
    let lost = task.note_of_lost_history();
    lines.extend(lost.map(|note| format!("  {note}")));
    for error in &task.last_errors {
        lines.push(format!("  error:       {error}"));
    }
    let no_keys = task.note_of_no_keys.iter();
    lines.extend(no_keys.map(|note| format!("  note: {note}")));
    lines.extend(task.note_of_older_data().map(|note| format!("  {note}")));
    lines.extend(task.note_of_unproven().map(|note| format!("  {note}")));
    for line in task_state::table(&task.stores, because) {
        lines.push(format!("  {line}"));
    }
    lines.extend(task_state::holds(&task.stores).map(|line| format!("  {line}")));
}

/// What one sidecar says of a task.
fn lines_of_sidecar(place: &str, here: &TaskStatus) -> Vec<String> {
    // The table above has the reason.
    let mut lines = vec![format!("  {place:<12} {}", here.state.name())];
    if let Some(held) = &here.held_by {
        lines.push(format!("  held by:     {held}"));
    }
    if let Some(at) = &here.next_attempt {
        lines.push(format!("  next attempt: {at}"));
    }
    let flushed = here.last_flush.as_deref().unwrap_or("none yet");
    if !here.tikv_logs.is_empty() {
        lines.push(format!("  last flush:  {flushed}"));
        return lines;
    }
    // A process that only coordinates has no buffers.
    if here.memory_budget_bytes == 0 {
        return lines;
    }
    lines.push(format!(
        "  rate:        {:.0} events/s, {} events, {} in {} flushes",
        here.events_per_second,
        here.events,
        output::bytes(here.bytes),
        here.flushes
    ));
    lines.push(format!(
        "  memory:      {} of {}",
        output::bytes(here.memory_used_bytes),
        output::bytes(here.memory_budget_bytes)
    ));
    lines.push(format!("  last flush:  {flushed}"));
    lines
}
