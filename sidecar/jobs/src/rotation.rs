//! Test-restores a share of the keys each day, and compares it with the cluster. One round reads the newest snapshot once.
//!
//! Its days are those of the checkpoint, because a log that has stopped has nothing new to compare.

use std::time::Duration;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::catalog::upkeep::{KeyCheck, Round};
use pitr_notation::time;
use pitr_recovery_window::check_ages::{self, ROTATION_DAYS};
use pitr_recovery_window::last_runs::{Kind, LastRun};
use pitr_recovery_window::restore_time::ReadAmounts;
use pitr_snapshots::key_parts::KeyPart;

use crate::host::{change_catalog, read_catalog};
use crate::key_checks::{self, Division};
use crate::{CHECK_INTERVAL, Host, Job, Part, Routine};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The rotating check.
pub struct Rotation {
    routine: Routine,
}

impl Rotation {
    /// It does nothing unless snapshots follow the need.
    pub fn new(routine: Routine) -> Self {
        Rotation { routine }
    }
}

impl<H: Host> Job<H> for Rotation {
    const FAILURE: &'static str = "the daily share of the keys was not checked";

    fn pause(&self) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        if !self.routine.cadence().rotates {
            return Ok(());
        }
        let catalog = read_catalog(host).await?;
        let Some(end) = pitr_catalog::archive::info(host.open_archive()?.as_ref())
            .await?
            .log_max
            .min(host.checkpoint().await?)
        else {
            return Ok(());
        };
        let mut round = catalog.upkeep.round.clone();
        if round.next_key.is_none() && time::lag(end, round.began) >= DAY * ROTATION_DAYS {
            round = Round {
                began: end,
                shares: 0,
                next_key: Some(String::new()),
            };
            let begun = round.clone();
            change_catalog(host, move |catalog| catalog.upkeep.round = begun.clone()).await?;
        }

        // After an outage, several shares are due.
        while let Some(next_key) = round.next_key.clone()
            && due_time(&round) <= end
            && let Some(division) = key_checks::divide(host, due_time(&round)).await?
        {
            round.shares += 1;
            let share = share_of(&division.parts, &next_key, round.shares);
            let mut checked = None;
            if let Some(last) = share.last() {
                round.next_key = Some(last.end.clone()).filter(|end| !end.is_empty());
                checked = Some((
                    last.end.clone(),
                    self.check(host, &catalog, end, &division, &share).await?,
                ));
            }
            let round = round.clone();
            change_catalog(host, move |catalog| {
                catalog.upkeep.round = round.clone();
                if let Some((end, check)) = &checked {
                    catalog.upkeep.put_key_check(&next_key, end, *check);
                    note_read_snapshot(catalog);
                }
            })
            .await?;
        }
        Ok(())
    }
}

impl Rotation {
    async fn check(
        &self,
        host: &impl Host,
        catalog: &Catalog,
        end: Ts,
        division: &Division,
        share: &[KeyPart],
    ) -> Result<KeyCheck, Failure> {
        let confirmed = catalog.audit.confirmed;
        let is_audited = time::lag(end, confirmed) < DAY;
        let part = if is_audited {
            Part::Restore
        } else {
            Part::Compare
        };
        let result =
            key_checks::run(host, "rotation", share.iter().cloned().map(part).collect()).await;

        let bytes = |parts: &[KeyPart]| parts.iter().map(|part| part.bytes).sum::<u64>();
        let percent = (100 * bytes(share))
            .checked_div(bytes(&division.parts))
            .unwrap_or(100)
            .max(1);
        let read = ReadAmounts {
            snapshot_bytes: division.read.snapshot_bytes * percent / 100,
            log_bytes: division.read.log_bytes * percent / 100,
            ..division.read
        };
        let run = match &result {
            Ok(Some(checked)) if checked.is_verified => LastRun::of(
                Kind::Restore,
                checked.check.restored,
                read,
                checked.took,
                Ok(checked.keys),
            ),
            // The verdict reports why these keys are not exact.
            Ok(_) => None,
            Err(failure) => LastRun::of(Kind::Restore, end, read, Duration::ZERO, Err(failure)),
        };
        // Otherwise the record belongs to the test restores of all keys, which it schedules.
        if self.routine.is_verify_default {
            let share_percent = (percent < 100).then_some(percent as u32);
            key_checks::record(
                host,
                run.map(|run| LastRun {
                    share_percent,
                    ..run
                }),
            )
            .await?;
        }

        let mut check = result?.map_or(
            KeyCheck {
                restored: end,
                snapshot: Ts::ZERO,
                compared: end,
            },
            |checked| checked.check,
        );
        check.compared = check.compared.max(confirmed);
        tracing::info!(
            task = host.task_name(),
            percent,
            "a share of the keys was checked"
        );
        Ok(check)
    }
}

fn due_time(round: &Round) -> Ts {
    Ts::compose(
        round.began.physical_ms() + (DAY * round.shares).as_millis() as u64,
        0,
    )
}

/// Returns the parts from a key on that begin within the first `shares` shares of the data.
fn share_of(parts: &[KeyPart], next_key: &str, shares: u32) -> Vec<KeyPart> {
    let total: u64 = parts.iter().map(|part| part.bytes).sum();
    let (mut before, mut share) = (0, Vec::new());
    for part in parts {
        if shares < ROTATION_DAYS
            && before > 0
            && before * u64::from(ROTATION_DAYS) >= total * u64::from(shares)
        {
            break;
        }
        before += part.bytes;
        if part.end.is_empty() || part.end.as_str() > next_key {
            share.push(KeyPart {
                start: next_key.max(&part.start).to_owned(),
                ..part.clone()
            });
        }
    }
    share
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
    use super::*;

    #[test]
    fn a_round_has_every_key_once_although_the_parts_change_daily() {
        for first_count in 1..40_u32 {
            let mut checked: Vec<KeyPart> = Vec::new();
            for day in 1..=ROTATION_DAYS {
                let count = first_count + day % 3;
                let bound = |number| {
                    if number % count == 0 {
                        String::new()
                    } else {
                        format!("{:04x}", number * 1000 / count)
                    }
                };
                let parts: Vec<_> = (0..count)
                    .map(|number| KeyPart {
                        start: bound(number),
                        end: bound(number + 1),
                        bytes: u64::from(number % 4),
                    })
                    .collect();
                let next_key = checked.last().map(|part| part.end.clone());
                if next_key.as_deref() != Some("") {
                    checked.extend(share_of(&parts, &next_key.unwrap_or_default(), day));
                }
            }

            assert!(
                checked[0].start.is_empty() && checked[checked.len() - 1].end.is_empty(),
                "{checked:?}"
            );
            assert!(
                checked.windows(2).all(|pair| pair[0].end == pair[1].start),
                "{checked:?}"
            );
        }
    }
}
