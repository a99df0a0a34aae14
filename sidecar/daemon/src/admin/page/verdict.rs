//! The top of the page: the verdict, one cause and one action. Further findings follow in small print.

use maud::{Html, html};
use pitr_failure::{Advice, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_tasks::status::health::{self, TaskFacts};
use pitr_tasks::status::sidecar_status::{SidecarStatus, TaskStatus};

use super::{Overview, prose};
use crate::advice::KnownArguments;

/// The page has a color for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// Nothing needs attention.
    Good,
    /// Somebody should look today.
    Look,
    /// New writes may be lost.
    Act,
}

impl Urgency {
    /// The class of its elements.
    pub fn class(self) -> &'static str {
        match self {
            Urgency::Good => "good",
            Urgency::Look => "look",
            Urgency::Act => "act",
        }
    }
}

pub(super) struct Verdict {
    pub urgency: Urgency,
    headline: String,
    /// Each paragraph is omitted if it is empty.
    action: Advice,
    window: String,
    details: Vec<Advice>,
}

impl Verdict {
    /// The problems of the process itself.
    pub fn of_process(status: &SidecarStatus) -> Vec<Self> {
        let problem = |headline: String, action: Advice| Verdict {
            urgency: Urgency::Act,
            headline,
            action,
            window: String::new(),
            details: Vec::new(),
        };
        let mut problems = Vec::new();
        if !status.waiting_for.is_empty() {
            problems.push(problem(
                format!("This process is waiting for {}.", status.waiting_for),
                Advice::default(),
            ));
        } else if status.tasks.is_empty() {
            problems.push(problem(
                "Not protected: no log is running".to_owned(),
                advice![
                    "start one: ",
                    command![
                        "log start",
                        Cluster,
                        "--task-name NAME",
                        Archive,
                        "--with-snapshot"
                    ]
                ],
            ));
        }
        problems.extend(
            status
                .temp_disk_problem
                .clone()
                .map(|headline| problem(headline, Advice::default())),
        );
        problems
    }

    pub fn of_task(overview: &Overview<'_>, task: &TaskStatus) -> Self {
        let facts = TaskFacts::of_process(overview.status, task);
        let (causes, window) = (
            health::assess(&facts, overview.lag_limit),
            task.archive.window(),
        );
        let (urgency, headline) = match causes.first() {
            None if !overview.status.waiting_for.is_empty() => {
                (Urgency::Look, "Protection is unknown".to_owned())
            }
            None => (Urgency::Good, "Protected".to_owned()),
            Some(cause) if cause.is_warning() => {
                (Urgency::Look, format!("Protected, but {}", cause.summary()))
            }
            Some(cause) => {
                let since = cause
                    .since(&facts)
                    .map(|end| format!(" since {}", short_time(end, overview.now_ms)));
                (
                    Urgency::Act,
                    format!(
                        "Not protected{}: {}",
                        since.unwrap_or_default(),
                        cause.summary()
                    ),
                )
            }
        };
        let first = causes
            .first()
            .map(ToString::to_string)
            .filter(|first| !headline.ends_with(first));
        let others = health::without_consequences(&causes)
            .skip(1)
            .map(|cause| advice!["{cause}. Action: ", cause.action(&facts)]);
        Verdict {
            urgency,
            headline,
            action: causes
                .first()
                .map(|cause| cause.action(&facts))
                .unwrap_or_default(),
            window: if task.archive_problem.is_none() {
                window.sentence(task.checkpoint.as_ref())
            } else {
                String::new()
            },
            details: first.map(Advice::from).into_iter().chain(others).collect(),
        }
    }

    pub fn draw(&self, arguments: &KnownArguments) -> Html {
        html! {
            section class={ "verdict " (self.urgency.class()) } {
                p.headline { (self.headline) }
                @if !self.action.is_empty() {
                    p { b { "Action:" } " " (prose(&arguments.render(&self.action))) }
                }
                @if !self.window.is_empty() { p { (self.window) } }
                @if !self.details.is_empty() {
                    ul.causes { @for detail in &self.details { li { (prose(&arguments.render(detail))) } } }
                }
            }
        }
    }
}

/// Omits today's date.
fn short_time(at: Ts, now_ms: u64) -> String {
    let [at, now] = [at, Ts::compose(now_ms, 0)].map(|ts| time::show(ts).to_second());
    match at.split_once(' ') {
        Some((date, time)) if now.starts_with(date) => time.to_owned(),
        _ => at,
    }
}
