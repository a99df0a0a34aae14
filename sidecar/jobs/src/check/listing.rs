//! Checks that the archive has no gaps: all of it twice a day, like `gaps`, and in between the part that the latest state needs.

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_catalog::{Timeline, When, unreadable};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_format::catalog::DamagedObject;
use pitr_format::object_name::snapshot_folder;
use pitr_notation::time;
use pitr_reader::LogSource;
use pitr_recovery_window::assessment;

use super::Context;
use crate::host::on_timeline;
use crate::{Host, Load};

/// Half of the age at which the last check raises an alert.
const WHOLE_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// The time between two checks of the latest state, each of which lists the objects since the newest snapshot.
const LATEST_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// When this process has last checked.
#[derive(Default)]
pub(super) struct Schedule {
    whole: Ts,
    latest: Ts,
}

impl Schedule {
    pub async fn run(&mut self, context: &Context<'_, impl Host>) -> Result<bool, Failure> {
        let Context { host, now, .. } = *context;
        if time::lag(now, self.latest) < LATEST_INTERVAL {
            return Ok(false);
        }
        // Before the first flush, there is nothing to prove.
        let Some(checkpoint) = host.checkpoint().await? else {
            return Ok(false);
        };
        retry_unreadable(context).await?;

        // A log that had stopped may have caught up since the last check.
        let listing = context.catalog.evidence.listing.as_ref();
        let is_behind = listing
            .is_some_and(|it| time::lag(checkpoint, it.checked_until()) >= 2 * WHOLE_INTERVAL);
        let is_whole = is_behind || time::lag(now, self.whole) >= WHOLE_INTERVAL;
        let finding = on_timeline(host, Load::Data, move |timeline| {
            find_gaps(timeline, is_whole)
        });
        if let Some(gaps) = finding.await? {
            tracing::warn!(
                task = host.task_name(),
                reason = gaps.one_line(),
                "the archive has gaps"
            );
        }

        self.latest = now;
        if is_whole {
            self.whole = now;
        }
        Ok(true)
    }
}

/// Both checks record what they find.
async fn find_gaps(timeline: Timeline, is_whole: bool) -> Result<Option<Failure>, Failure> {
    if is_whole {
        let found = assessment::find_gaps(&timeline, &When::default()).await?;
        return Ok(found.completeness.require().err());
    }

    match LogSource::whole(timeline).open().await {
        Ok(_) => Ok(None),
        Err(failure) if matches!(failure.exit(), Exit::Gap | Exit::Damage) => Ok(Some(failure)),
        // `status` reports a missing snapshot.
        Err(failure) if failure.code == Code::NotProvenEmpty => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// A disk may have recovered, or an object may be back from an archive tier. One that is gone is left to the listing.
async fn retry_unreadable(context: &Context<'_, impl Host>) -> Result<(), Failure> {
    let storage = context.host.open_archive()?;
    let mut readable = BTreeSet::new();
    let mut useless_folders = BTreeSet::new();
    for known in context.catalog.damage.iter().filter(|it| it.is_unreadable) {
        let folder = snapshot_folder(&known.object).map(|(_, folder)| folder);
        if known.object.ends_with('/') || folder.is_some_and(|it| useless_folders.contains(it)) {
            continue;
        }
        match unreadable::read_through(&storage, &known.object).await {
            Ok(()) => drop(readable.insert(known.object.clone())),
            Err(_) => useless_folders.extend(folder),
        }
    }
    if readable.is_empty() {
        return Ok(());
    }

    on_timeline(context.host, Load::Metadata, async move |timeline| {
        let is_readable = |object: &str| {
            let has_wrong_content = |it: &DamagedObject| it.object == object && !it.is_unreadable;
            readable.contains(object)
                && !timeline
                    .archive()
                    .catalog()
                    .damage
                    .iter()
                    .any(has_wrong_content)
        };
        timeline
            .report_reads(is_readable, &[], &[], timeline.now())
            .await
    })
    .await
}
