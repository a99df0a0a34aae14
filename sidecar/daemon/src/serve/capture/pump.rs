//! Feeds the change stream of a store into the observer, one event after the other.
//!
//! While the observer has no room, the next event waits. The bounded queue of the stream then gives up whole regions instead of slowing the
//! store down. Nothing is ever left out: an event that cannot be delivered ends the source.

use std::pin::pin;
use std::sync::Arc;

use pitr_capture::host::Interruption;
use pitr_cluster::cdc::EndKind;
use pitr_cluster::regions::{RegionTracker, TrackerEvent};
use pitr_failure::{Code, Failure};
use pitr_format::EncodedRange;
use pitr_observer::{ObserverHandle, RegionMeta, SourceEvent};
use pitr_proto::metapb;
use tokio::time::{Duration, Interval, MissedTickBehavior, interval};

use super::br_restores::{BrRestores, suspension};
use super::region_moves::{Moved, RegionMoves};
use crate::serve::reporting::checkpoint_blockers::CheckpointBlockers;
use crate::serve::reporting::region_page::RegionPage;

/// How often the state of the regions is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Hands over what one store sends.
pub(super) struct Pump {
    pub store: u64,
    pub tracker: RegionTracker,
    pub observer: ObserverHandle,
    pub page: Arc<RegionPage>,
    pub blockers: CheckpointBlockers,
    pub moves: RegionMoves,
    pub restores: BrRestores,
}

impl Pump {
    /// Runs until it must end.
    pub async fn run(mut self) -> Interruption {
        let mut tick = interval(REPORT_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let event = tokio::select! {
                event = self.tracker.next_event() => event,
                _ = tick.tick() => {
                    self.show();
                    continue;
                }
            };
            let Some(event) = event else {
                return Interruption::from(Failure::new(
                    Code::ChangeStreamEnded,
                    "the change stream ended",
                ));
            };
            if let TrackerEvent::Moved {
                region_id,
                store_id,
            } = event
            {
                self.moves.notify(Moved {
                    region_id,
                    store_id,
                });
                continue;
            }
            if let TrackerEvent::Ended { reason, .. } = &event
                && reason.kind == EndKind::MissingPrewrite
                && let Some(restore) = self.restores.running()
            {
                return suspension(&restore);
            }
            let handing = take(self.store, &self.observer, &self.blockers, event);
            let handed = meanwhile(handing, &mut tick, || self.show()).await;
            if let Err(lost) = handed {
                self.show();
                return lost;
            }
        }
    }

    fn show(&self) {
        self.page.show(self.store, &self.tracker);
        let holds = self
            .tracker
            .holds()
            .into_iter()
            .map(|(sub, holder)| (sub.0, holder));
        self.blockers.held(self.store, holds.collect());
        self.blockers
            .listed(self.store, self.tracker.listing_failure());
    }
}

/// Waits for `work` and goes on showing: the hand-over waits while the observer has no room, and just
/// then people look at the page.
async fn meanwhile<T>(
    work: impl Future<Output = T>,
    tick: &mut Interval,
    mut show: impl FnMut(),
) -> T {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            _ = tick.tick() => show(),
        }
    }
}

async fn take(
    store: u64,
    observer: &ObserverHandle,
    blockers: &CheckpointBlockers,
    event: TrackerEvent,
) -> Result<(), Interruption> {
    let handed = match event {
        TrackerEvent::Gap {
            range,
            checkpoint_ts,
            safe_point,
        } => {
            return Err(Interruption::HistoryLost {
                range,
                checkpoint: checkpoint_ts,
                safe_point,
            });
        }
        TrackerEvent::Failed { text } => {
            let failure = Failure::new(Code::ChangeStreamEnded, text);
            return Err(Interruption::from(
                failure.effect("the checkpoint does not advance"),
            ));
        }
        TrackerEvent::Resolved { subs, ts } => {
            let subs: Vec<u64> = subs.into_iter().map(|sub| sub.0).collect();
            observer.send_resolved(&subs, ts).await
        }
        TrackerEvent::Started {
            sub,
            region,
            checkpoint_ts,
        } => {
            let region = region_meta(&region);
            blockers.started(sub.0, store, region.id, region.range.clone());
            let started = SourceEvent::Started {
                sub: sub.0,
                region,
                checkpoint_ts,
            };
            observer.send(started).await
        }
        TrackerEvent::Records { sub, records } => {
            let sub = sub.0;
            observer.send(SourceEvent::Batch { sub, records }).await
        }
        // Of no interest to the observer.
        TrackerEvent::Moved { .. } => Ok(()),
        TrackerEvent::Ended { sub, reason } => {
            tracing::debug!(sub = sub.0, %reason, "a subscription ended");
            blockers.ended(sub.0, reason.to_string());
            observer.send(SourceEvent::Ended { sub: sub.0 }).await
        }
    };
    handed.map_err(|error| Interruption::from(Failure::from_error(Code::ChangeStreamEnded, &error)))
}

fn region_meta(region: &metapb::Region) -> RegionMeta {
    let epoch = region.region_epoch.unwrap_or_default();
    RegionMeta {
        id: region.id,
        conf_ver: epoch.conf_ver,
        version: epoch.version,
        range: EncodedRange::new(region.start_key.clone(), region.end_key.clone()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_page_is_refreshed_while_a_hand_over_waits() {
        let (free, waits) = oneshot::channel();
        let mut tick = interval(Duration::from_millis(1));
        let mut free = Some(free);
        let mut shown = 0;
        // It waits until the page was shown three times: without that it would wait for ever.
        let done = meanwhile(waits, &mut tick, || {
            shown += 1;
            if shown == 3
                && let Some(free) = free.take()
            {
                free.send("handed over").unwrap();
            }
        });
        let done = tokio::time::timeout(Duration::from_secs(10), done).await;
        assert_eq!(done.unwrap(), Ok("handed over"));
    }
}
