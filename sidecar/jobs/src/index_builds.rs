//! The step of the snapshot job that records which ingests are [index builds](index_builds), and so need no snapshot.

use pitr_catalog::holds::STANDBY_PIN_PREFIX;
use pitr_failure::{Exit, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::time;
use pitr_reader::tidb::index_builds::{self, MAX_DELAY};
use pitr_snapshots::request::{REPEATED_SNAPSHOT_INTERVAL, SnapshotDue};

use crate::host::{change_catalog, on_timeline};
use crate::{Host, Load};

/// The state of the ingests and schema changes since the newest snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Review {
    /// The catalog has the result for the changes up to this time, and so the usual rules for snapshots apply to them.
    Done(Ts),
    /// The log does not reach the newest ones yet.
    Pending,
    /// None of the new ones could be examined yet, so they still count as defects. This lasts for at most an hour.
    Waiting,
}

impl Review {
    /// Returns whether a request may be for an index build that the next review recognizes.
    pub fn defers(self, request: &SnapshotDue, now: Ts) -> bool {
        let after = Ts::new(request.after);
        request.may_be_ddl
            && match self {
                // The change was recorded during the review.
                Review::Done(until) => {
                    until < after && time::lag(now, after) < REPEATED_SNAPSHOT_INTERVAL
                }
                Review::Pending | Review::Waiting => true,
            }
    }
}

/// Examines the changes that the log has reached.
pub(crate) async fn review(
    host: &impl Host,
    catalog: &Catalog,
    is_by_need: bool,
) -> Result<Review, Failure> {
    let known = catalog.upkeep.index_builds_until;
    // A standby gets ingested keys only from a snapshot. One that follows a copy has its pin there.
    let has_standby = catalog
        .holds
        .iter()
        .any(|pin| pin.name.starts_with(STANDBY_PIN_PREFIX));
    if !is_by_need || has_standby || !catalog.promises.copies.is_empty() {
        return record(host, known, Ts::ZERO)
            .await
            .map(|()| Review::Done(Ts::MAX));
    }
    let newest = catalog
        .snapshots
        .iter()
        .rfind(|entry| entry.list_digest.is_some())
        .map_or(Ts::ZERO, |entry| entry.at);
    let changes = catalog.unlogged.iter().map(|change| change.to);
    let last_change = changes.max().unwrap_or_default();
    if last_change <= known.max(newest) {
        return Ok(Review::Done(last_change));
    }

    let (logged, later): (Vec<_>, Vec<_>) = on_timeline(host, Load::Metadata, async |timeline| {
        let facts = timeline.inventory(Some(Ts::MAX)).await?.facts;
        Ok(index_builds::candidates(&facts)
            .into_iter()
            .cloned()
            .partition(|gap| Some(gap.up_to) <= facts.log_end))
    })
    .await?;
    let (now, until) = (host.now().await?, logged.iter().map(|gap| gap.up_to).max());
    // The load of an index build can delay the log.
    let mut is_explained = later
        .iter()
        .all(|gap| time::lag(now, gap.up_to) < REPEATED_SNAPSHOT_INTERVAL);
    if is_explained && until > Some(known) {
        let mut new = logged.iter().filter(|gap| gap.up_to > known);
        let may_retry = new.all(|gap| time::lag(now, gap.up_to) < MAX_DELAY);
        let storage = host.open_archive()?;
        // Another job may have the turn for hours.
        let explaining = host.execute(Load::Help, async move |workspace| {
            Box::pin(index_builds::explain(
                workspace.timeline(storage).await?,
                &logged,
                &workspace.temp_dir,
            ))
            .await
        });
        is_explained = match explaining.await {
            Ok(is_explained) => is_explained,
            // One failed request is no reason to read the whole cluster.
            Err(failure) if may_retry && failure.exit() == Exit::TryAgain => {
                return Ok(Review::Waiting);
            }
            Err(failure) => {
                tracing::warn!(
                    reason = failure.one_line(),
                    "the DDL jobs of TiDB cannot be read, so a snapshot is taken"
                );
                false
            }
        };
    }

    record(
        host,
        known,
        until.filter(|_| is_explained).unwrap_or_default(),
    )
    .await?;
    Ok(match until {
        _ if !is_explained => Review::Done(Ts::MAX),
        _ if later.is_empty() => Review::Done(last_change),
        Some(_) => Review::Pending,
        None => Review::Waiting,
    })
}

async fn record(host: &impl Host, known: Ts, until: Ts) -> Result<(), Failure> {
    if until != known {
        change_catalog(host, move |catalog| {
            catalog.upkeep.index_builds_until = until
        })
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_waits_for_the_review_of_its_change_but_not_forever() {
        let minute = |number: u64| Ts::compose(number * 60_000, 0);
        for (review, may_be_ddl, now, is_deferred) in [
            (Review::Done(minute(10)), true, 11, false),
            (Review::Done(minute(9)), true, 11, true),
            (Review::Done(minute(9)), true, 70, false),
            (Review::Done(minute(9)), false, 11, false),
            (Review::Pending, true, 11, true),
        ] {
            let request = SnapshotDue {
                after: minute(10).get(),
                may_be_ddl,
                reason: String::new(),
                is_repeated: false,
            };
            assert_eq!(
                review.defers(&request, minute(now)),
                is_deferred,
                "{review:?} at {now}"
            );
        }
    }
}
