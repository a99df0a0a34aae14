//! Chooses the point in time of a recovery for which none is given.

use pitr_failure::{Code, Failure, advice};
use pitr_format::Ts;
use pitr_timeline::LogSource;
use pitr_volume::path::VolumePath;

use super::{Event, Request};
use crate::bursts;

/// Returns the time before the most likely accident at or below the typed paths.
pub(super) async fn search(
    request: &Request,
    source: &LogSource,
    volume: &str,
    paths: &[VolumePath],
    events: &dyn Fn(Event<'_>),
) -> Result<Ts, Failure> {
    let (pattern, options) = (request.selection.pattern(), &request.options);
    let choosing = bursts::choose_matching(source, volume, paths, pattern.as_ref(), options);
    let choice = Box::pin(choosing).await.map_err(|failure| {
        if !matches!(failure.code, Code::KeyNotInLog | Code::BadTime) {
            return failure;
        }
        let action = advice![
            "specify the point in time with `--at`, or: ",
            &failure.action
        ];
        failure.action(action)
    })?;
    events(Event::Found(volume, paths, &choice));
    for warning in &choice.warnings {
        events(Event::Warning(warning));
    }
    Ok(choice.burst.before())
}
