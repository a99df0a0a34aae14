//! How `serve` ends the alert for a meta that is probably lost. Nothing can prove that period afterwards, so a snapshot supersedes it.

use pitr_catalog::{Timeline, When};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::completeness::has_unsupervised_period;
use pitr_reader::{LogSource, Purpose};

/// The first snapshot from `at` on that the log has reached.
pub async fn later_snapshot(timeline: &Timeline, at: Ts) -> Result<Option<Ts>, Failure> {
    let facts = timeline.inventory(None).await?.facts;
    let later = facts.snapshot_after(at);
    Ok(later.filter(|later| Some(*later) <= facts.log_end))
}

/// The time that `serve` verifies if it has drawn `at`: that of a later snapshot, if `at` is affected by a lost meta.
pub async fn time_to_verify(timeline: &Timeline, at: Ts) -> Result<Ts, Failure> {
    if !has_unsupervised_period(timeline.archive()) {
        return Ok(at);
    }
    let Some(later) = later_snapshot(timeline, at).await? else {
        return Ok(at);
    };
    let source = LogSource::at(timeline.clone(), When::at(at));
    // The verification reports any other problem of this time.
    let opened = Box::pin(source.open()).await;
    let is_superseded = opened.is_ok_and(|state| state.trust(Purpose::Keys).lost_meta().is_some());
    Ok(if is_superseded { later } else { at })
}
