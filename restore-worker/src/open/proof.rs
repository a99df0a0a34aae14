//! Plans and proves the log since the chosen snapshot.

use futures::future::BoxFuture;
use pitr_archive::Archive;
use pitr_archive::plan::JudgedPlan;
use pitr_archive::verdict::Grade;

use super::choice::{choose, choose_as_requested};
use super::error::OpenError;
use super::hook::Hook;
use super::request::{Begin, Request};
use super::start::Start;
use crate::state::State;

/// Opens the state of a request. Fails if its verdict is worse than the request tolerates.
///
/// Only the proof of the log may show that another snapshot is needed. If none helps, the error is that of the first one.
pub fn open<'a>(
    archive: &'a Archive,
    request: &'a Request,
    hook: &'a dyn Hook,
) -> BoxFuture<'a, Result<State, OpenError>> {
    Box::pin(async move {
        let start = choose(archive, request, hook).await?;
        let avoided = start
            .fallback
            .map(|at| request.with_begin(Begin::Preferred(at)));
        let quick_plan = hook.quick_plan(&start).await?;
        let error = match prove(start, quick_plan, request, hook).await {
            Ok(state) => return Ok(state),
            // A reader that tolerates inexact data would use this log, so no other reader may get other data.
            Err(OpenError::Refused(gap, state)) if state.verdict().grade == Grade::Inexact => {
                return Err(OpenError::Refused(gap, state));
            }
            Err(error) => error,
        };
        let alternatives = [avoided, request.as_long_term(archive)];
        for alternative in alternatives.iter().flatten() {
            let Ok(start) = choose_as_requested(archive, alternative, hook).await else {
                continue;
            };
            if let Ok(state) = prove(start, None, request, hook).await {
                return Ok(state);
            }
        }
        Err(error)
    })
}

async fn prove(
    mut start: Start,
    quick_plan: Option<JudgedPlan>,
    request: &Request,
    hook: &dyn Hook,
) -> Result<State, OpenError> {
    let files = hook.work_files();
    let judged = match quick_plan {
        Some(judged) => judged,
        None => {
            let facts = start.facts.clone();
            let planning =
                JudgedPlan::new(&start.archive, &start.window, facts, start.origin, files);
            match Box::pin(planning).await {
                Ok(judged) => judged,
                Err(error) => return Err(hook.review(error.into()).await),
            }
        }
    };
    start.facts.clone_from(&judged.facts);
    let state = State {
        start,
        judged,
        temp_dir: files.temp_dir.map(Into::into).unwrap_or_default(),
    };
    match state.judged.refusal(request.tolerance) {
        Some(gap) => {
            let refusal = OpenError::Refused(Box::new(gap), Box::new(state));
            Err(hook.review(refusal).await)
        }
        None => Ok(state),
    }
}
