//! What `status --verbose` adds: every store and every process.

use pitr_tasks::log::status::TaskReport;
use pitr_tasks::status::sidecar_status::{SidecarStatus, TaskStatus};
use pitr_tasks::status::{Report, SidecarReport};
use pitr_tikv::cluster::members::StoreStatus;
use pitr_tikv::cluster::task_state::StateOnStore;

use crate::cli::{log_status, output};

/// `has_errors` adds the errors as they were reported, with their debug output.
pub(super) fn lines(report: &Report, has_errors: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for task in &report.tasks {
        lines.push(format!("\nstores of task {}:", task.name));
        let table = log_status::store_table(task, has_errors);
        lines.extend(table.iter().map(|line| format!("  {line}")));
        if has_errors {
            let errors = task.last_errors.iter().map(ToString::to_string);
            let errors = errors
                .chain(task.archive_problem.clone())
                .chain(task.snapshot_problem.clone());
            lines.extend(errors.map(|error| output::stored(&format!("  error:       {error}"))));
        }
        lines.extend(
            task.job_reports
                .jobs
                .iter()
                .map(|job| output::stored(&format!("  job:         {job}"))),
        );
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
    lines.extend(report.stores.iter().map(|store| store_line(store, report)));
    lines.extend(report.sidecars.iter().map(sidecar_line));
    lines.push(format!("cluster:      {}", report.cluster_id));
    lines.push(format!("now:          {}", report.now));
    let gc = match report.gc_safe_point.tso {
        0 => "none yet".to_owned(),
        _ => report.gc_safe_point.to_string(),
    };
    lines.push(format!("GC safepoint: {gc}"));
    lines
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

pub(super) fn sidecar_line(sidecar: &SidecarReport) -> String {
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

/// What one sidecar says of a task.
pub(super) fn lines_of_sidecar(place: &str, here: &TaskStatus) -> Vec<String> {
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
