//! Test-restores the keys that were checked longest ago, about a sixth of the data each day, and compares them with the cluster.
//!
//! Its days are those of the checkpoint, because a log that has stopped has nothing new to compare.

use std::time::Duration;

use pitr_checks::key_check::CheckedKeys;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::catalog::evidence::{Evidence, KeyChecks};
use pitr_notation::time;
use pitr_recovery_window::check_ages::{self, ROTATION_DAYS};
use pitr_recovery_window::last_runs::{Kind, LastRun};
use pitr_recovery_window::restore_time::ReadAmounts;
use pitr_snapshots::key_parts::KeyPart;

use super::Context;
use super::key_parts::{self, Division};
use crate::host::{change_catalog, read_catalog};
use crate::{Host, Part};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// No key is left unchecked for longer.
pub(super) const ROTATION: Duration = DAY.saturating_mul(ROTATION_DAYS);

/// The keys of one check.
#[derive(Debug)]
struct Share {
    parts: Vec<KeyPart>,
    /// Their part of the data, up to 1.
    fraction: f64,
}

pub(super) async fn run(context: &Context<'_, impl Host>) -> Result<bool, Failure> {
    let host = context.host;
    let Some(checkpoint) = host.checkpoint().await? else {
        return Ok(false);
    };
    let is_due = |catalog: &Catalog, end, fraction| {
        is_share_due(catalog, end, fraction) || key_parts::is_retest_due(catalog, end)
    };
    if !is_due(&context.catalog, checkpoint, 0.0) {
        return Ok(false);
    }

    let info = pitr_catalog::archive::info(host.open_archive()?.as_ref()).await?;
    let Some(end) = info.log_max.min(Some(checkpoint)) else {
        return Ok(false);
    };
    let division = match key_parts::divide(host, end).await {
        Ok(Some(division)) => division,
        Ok(None) => return Ok(false),
        Err(failure) => {
            key_parts::record_failure(context, &failure, None).await?;
            return Err(failure);
        }
    };

    let mut catalog = context.catalog.clone();
    // After an outage, several shares are due.
    for number in 0..ROTATION_DAYS {
        let share = Share::of_oldest(&division.parts, &catalog.evidence.keys);
        let is_retest = number == 0 && key_parts::is_retest_due(&catalog, end);
        if !is_retest && !is_share_due(&catalog, end, share.fraction) {
            break;
        }
        if let Err(failure) = Box::pin(check(context, &catalog, end, &division, &share)).await {
            key_parts::record_failure(context, &failure, share.percent()).await?;
            return Err(failure);
        }
        catalog = read_catalog(host).await?;
    }
    Ok(true)
}

/// A larger share waits longer after the previous one, so that one rotation reads the data once.
fn is_share_due(catalog: &Catalog, end: Ts, fraction: f64) -> bool {
    let keys = &catalog.evidence.keys;
    let times = keys
        .pieces("", "")
        .into_iter()
        .map(|piece| piece.2.restored);
    let start = catalog.start.as_ref().map_or(Ts::ZERO, |it| it.start_ts);
    let oldest = keys.oldest("", "").restored.max(start);
    let pause = ROTATION.mul_f64(fraction).max(DAY);
    time::lag(end, times.fold(Ts::ZERO, Ts::max)) >= pause || time::lag(end, oldest) >= ROTATION
}

impl Share {
    /// The parts change with the data, so they are cut where the time of the last check changes.
    fn of_oldest(parts: &[KeyPart], checks: &KeyChecks) -> Self {
        let mut pieces = Vec::new();
        for part in parts {
            let mut of_part = checks.pieces(&part.start, &part.end);
            of_part.dedup_by(|later, earlier| {
                let is_same = later.2.restored == earlier.2.restored;
                if is_same {
                    earlier.1 = later.1;
                }
                is_same
            });
            let bytes = part.bytes / of_part.len() as u64;
            pieces.extend(of_part.into_iter().map(|(start, end, check)| {
                let [start, end] = [start, end].map(str::to_owned);
                (check.restored, KeyPart { start, end, bytes })
            }));
        }
        pieces.sort_by_key(|(restored, _)| *restored);

        let total: u64 = pieces.iter().map(|(_, piece)| piece.bytes).sum();
        let mut taken = 0;
        let mut parts = Vec::new();
        for (_, piece) in pieces {
            if piece.bytes > 0 && taken * u64::from(ROTATION_DAYS) >= total {
                break;
            }
            taken += piece.bytes;
            parts.push(piece);
        }
        let fraction = if total == 0 {
            1.0
        } else {
            taken as f64 / total as f64
        };
        Share { parts, fraction }
    }

    /// Returns `None` for all of the data.
    fn percent(&self) -> Option<u32> {
        Some(((self.fraction * 100.0) as u32).max(1)).filter(|percent| *percent < 100)
    }
}

async fn check(
    context: &Context<'_, impl Host>,
    catalog: &Catalog,
    end: Ts,
    division: &Division,
    share: &Share,
) -> Result<(), Failure> {
    let host = context.host;
    let is_audited = time::lag(end, catalog.evidence.confirmed()) < DAY;
    // A cluster that cannot be read must not count against the archive.
    let has_failed = context.is_last_attempt() || catalog.evidence.failed_restore().is_some();
    let part = if is_audited || has_failed {
        Part::Restore
    } else {
        Part::Compare
    };
    let work = share.parts.iter().cloned().map(part).collect();
    let results = key_parts::run(host, "rotation", work).await?;

    // With a fixed schedule, the last run is that of its test restores, unless a share has failed.
    let failed = catalog.evidence.failed_restore();
    let is_shown =
        context.routine.is_verify_default || failed.is_some_and(|run| run.share_percent.is_some());
    // The verdict reports why keys are not exact.
    if let Some(checked) = key_parts::join(&results).filter(|it| it.is_verified && is_shown) {
        let scaled = |bytes: u64| (bytes as f64 * share.fraction) as u64;
        let read = ReadAmounts {
            snapshot_bytes: scaled(division.read.snapshot_bytes),
            log_bytes: scaled(division.read.log_bytes),
            ..division.read
        };
        let run = LastRun {
            share_percent: share.percent(),
            ..LastRun::new(
                Kind::Restore,
                checked.check.restored,
                read,
                checked.took,
                Ok(checked.keys),
            )
        };
        key_parts::record(host, run, |_| ()).await?;
    }

    let parts = share.parts.clone();
    // Keys that are not exact give no run that could replace the failed one, although their restore has worked.
    let outdated =
        failed.filter(|run| run.share_percent.is_some() || key_parts::is_retest_due(catalog, end));
    let outdated = outdated.filter(|_| is_shown).cloned();
    change_catalog(host, move |catalog| {
        catalog
            .evidence
            .restore
            .take_if(|run| outdated.as_ref() == Some(run));
        put_results(&mut catalog.evidence, &parts, &results, end);
        note_read_snapshot(catalog);
    })
    .await?;
    let percent = share.percent().unwrap_or(100);
    tracing::info!(
        task = host.task_name(),
        percent,
        "a share of the keys was checked"
    );
    Ok(())
}

/// All parts get the same times, so that their ranges are joined.
fn put_results(
    evidence: &mut Evidence,
    parts: &[KeyPart],
    results: &[Option<CheckedKeys>],
    end: Ts,
) {
    let joined = key_parts::join(results)
        .map(|it| it.check)
        .unwrap_or_default();
    let times = results.iter().flatten().map(|it| it.check.compared);
    let compared = times.filter(|at| !at.is_zero()).min();
    for (part, result) in parts.iter().zip(results) {
        evidence.keys.update(&part.start, &part.end, |check| {
            check.restored = joined.restored.max(end);
            check.snapshot = joined.snapshot;
        });
        let (based_on, at) = match result {
            Some(checked) => (
                checked.based_on,
                checked.check.compared.min(compared.unwrap_or_default()),
            ),
            // The log has none of these keys.
            None => (0, compared.unwrap_or(end)),
        };
        evidence.put_comparison(&part.start, &part.end, Ts::new(based_on), at);
    }
}

/// A snapshot from which all keys were restored needs no other read.
fn note_read_snapshot(catalog: &mut Catalog) {
    let read = catalog.snapshots.iter().find_map(|entry| {
        let since = check_ages::last_restored(catalog, &entry.folder, "", "")?;
        Some((entry.folder.clone(), since))
    });
    if let Some((folder, since)) = read {
        check_ages::put_read(catalog, &folder, since);
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::catalog::LogStart;

    use super::*;

    fn parts(count: u32) -> Vec<KeyPart> {
        let bound = |number: u32| match number % count {
            0 => String::new(),
            _ => format!("{:04x}", number * 1000 / count),
        };
        let part = |number| KeyPart {
            start: bound(number),
            end: bound(number + 1),
            bytes: 1000 * u64::from(1 + number % 4),
        };
        (0..count).map(part).collect()
    }

    #[test]
    fn every_key_is_checked_within_a_rotation_and_not_much_more_often_although_the_parts_change() {
        let hour = |number: u32| Ts::compose(u64::from(number) * 3_600_000, 0);
        for first_count in 1..40 {
            let mut catalog = Catalog::default();
            catalog.start = Some(LogStart {
                cluster_id: 1,
                start_ts: hour(1000),
                probe: None,
            });
            let mut read = 0.0;
            for now in 1000..1000 + 60 * 24 {
                let parts = parts(first_count + now / 24 % 3);
                loop {
                    let share = Share::of_oldest(&parts, &catalog.evidence.keys);
                    if !is_share_due(&catalog, hour(now), share.fraction) {
                        break;
                    }
                    read += share.fraction;
                    let results = vec![None; share.parts.len()];
                    put_results(&mut catalog.evidence, &share.parts, &results, hour(now));
                }
                let oldest = catalog
                    .evidence
                    .keys
                    .oldest("", "")
                    .restored
                    .max(hour(1000));
                assert!(time::lag(hour(now), oldest) < ROTATION, "{first_count}");
            }
            assert!(read < 14.0, "{first_count} parts: {read} copies in 60 days");
        }
    }
}
