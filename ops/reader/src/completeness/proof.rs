//! The result of a proof of the log, for a restore to one point in time.

use pitr_archive::Archive;
use pitr_archive::coverage::{Completeness, Coverage, Proof, Stretch};
use pitr_archive::inventory::gaps::of_stretch;
use pitr_archive::inventory::lost_metas;
use pitr_archive::verdict::{self, Cause, Facts, Gap, Grade, Origin};
use pitr_catalog::doubts;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::finding::FindingKind;
use pitr_notation::time;

use crate::completeness::interval::{self, Interval};
use crate::warning::DamagedSnapshot;

/// The result of a proof of the log, for a restore to [`until`](LogProof::until).
#[derive(Debug)]
pub struct LogProof {
    /// The archive, without credentials.
    pub archive: String,
    /// The start of the log, or its truncation point; `None` if no object records it.
    pub start: Option<Ts>,
    /// The point in time.
    pub until: Ts,
    /// The newest point in time, up to `until`, that can be restored without a loss.
    pub complete_until: Ts,
    /// How many metas were examined.
    pub metas: u64,
    /// What is missing, earliest first. Like the next two lists, it may include times before the origin of the restore.
    pub missing: Vec<Interval>,
    /// What has no proof, earliest first.
    pub unproven: Vec<Interval>,
    /// The objects that are missing or damaged, each with the times of its records.
    pub damage: Vec<Gap>,
    /// Log files of an unproven time that no meta refers to.
    pub logs_without_meta: Vec<String>,
    /// The gaps that affect the restore.
    pub findings: verdict::Verdict,
    /// The gap that makes the restore impossible.
    pub(super) refusal: Option<Gap>,
    /// The newest snapshot, if none is usable and the log holds only changes.
    pub(super) unusable_snapshot: Option<DamagedSnapshot>,
}

impl LogProof {
    /// Lists what affects a restore from `first`. The verdict on one from `origin` decides which of that counts.
    /// `logs_without_meta` is the result of [`lost_metas::add`].
    pub async fn of(
        archive: &Archive,
        proof: Proof,
        logs_without_meta: Vec<String>,
        facts: &Facts,
        [first, origin]: [Origin; 2],
    ) -> Result<Self, Failure> {
        let mut coverage = proof.objects;
        add_lost_history(&mut coverage, archive);
        let until = coverage.until;
        let is_listed =
            |gap: &Gap| facts.concerns(&gap.keys) && gap.effect(&first, until) > Grade::Exact;

        let mut uncaptured = proof.uncaptured;
        for stretches in [&mut coverage.holes, &mut coverage.unproven, &mut uncaptured] {
            stretches.retain(|stretch| is_listed(&of_stretch(stretch, Cause::Missing)));
        }

        let damage = std::iter::zip(&coverage.damage, &coverage.damage_times)
            .map(|(damage, times)| Gap::new(*times, Cause::Damaged(damage.clone())))
            .filter(is_listed)
            .collect();

        let mut unproven = interval::group(&coverage.unproven, &coverage);
        for interval in &mut unproven {
            interval.reason = Some(doubts::why_unproven(archive, interval.times()));
        }

        let findings = facts.judge_from(origin, until);
        for stretch in &uncaptured {
            let gap = of_stretch(stretch, Cause::Uncaptured);
            unproven.push(Interval::of_unproven(&gap, until));
        }
        for (grade, gap) in findings.findings() {
            let is_beyond_proof = matches!(
                gap.cause,
                Cause::UncapturedInSnapshot
                    | Cause::Imported
                    | Cause::Unmonitored(_)
                    | Cause::Unconfirmed
            );
            if *grade < Grade::Refused && is_beyond_proof {
                unproven.push(Interval::of_unproven(gap, until));
            }
        }
        unproven.sort_by_key(Interval::times);

        let mut missing = interval::group(&coverage.holes, &coverage);
        if let Some(first_hole) = coverage.holes.first() {
            interval::name_volumes(&mut missing, archive, first_hole.from).await?;
        }

        Ok(LogProof {
            archive: archive.info.uri.clone(),
            start: coverage.start,
            until,
            complete_until: coverage.complete_until(),
            metas: coverage.metas,
            missing,
            unproven,
            damage,
            logs_without_meta,

            refusal: findings.refusal(coverage.start, until),
            findings,
            unusable_snapshot: None,
        })
    }

    /// Adds what is known about the snapshots and the rest of an archive that begins with `first`.
    pub fn add_other_times(
        &mut self,
        facts: &Facts,
        restorable: &[(Ts, Ts)],
        newest_damaged: Option<&DamagedSnapshot>,
        first: Origin,
    ) {
        let until = self.until;

        for interval in &mut self.missing {
            interval.ends_at = facts.snapshot_after(interval.up_to);
        }
        let is_corrupt =
            |gap: &&Gap| gap.cause == Cause::Corrupt && gap.effect(&first, until) > Grade::Exact;
        self.damage
            .extend(facts.gaps().iter().filter(is_corrupt).cloned());

        if self.refusal.is_none() {
            self.complete_until = until;
        } else if let Some((_, to)) = restorable.iter().rfind(|(from, _)| *from <= until) {
            self.complete_until = until.min(*to);
        }

        if facts.origins().next().is_none()
            && let Some(newest) = newest_damaged
        {
            self.unusable_snapshot = Some(newest.clone());
            self.refusal = Some(Gap::new((facts.log_start, until), Cause::NoSnapshot));
        }
    }

    /// Summarizes the findings. Changes that bypassed the log do not count, because no log contains them.
    pub fn verdict(&self) -> Completeness {
        if self.refusal.is_some() {
            Completeness::Gaps
        } else if self
            .findings
            .gaps()
            .any(|gap| gap.cause.is_lack_of_proof() || gap.cause == Cause::Imported)
        {
            Completeness::Unknown
        } else {
            Completeness::Proven
        }
    }

    /// The times whose changes are missing or damaged. Damage of an unknown time covers the whole log.
    pub fn holes(&self) -> Vec<(Ts, Ts)> {
        let start = self.start.unwrap_or_default();
        let damaged = self
            .damage
            .iter()
            .map(|gap| (start.max(gap.after), self.until.min(gap.up_to)));
        let missing = self.missing.iter().map(Interval::times);
        missing.chain(damaged).collect()
    }

    /// The first interval in which changes to keys that begin with `r` are probably missing, if the cluster had such keys.
    pub fn uncaptured(&self) -> Option<&Interval> {
        self.unproven.iter().find(|interval| interval.is_uncaptured)
    }

    /// The time of the state with which the restore begins. It needs nothing of the log up to this time.
    pub fn needed_after(&self) -> Ts {
        let origin = self.findings.origin().filter(|origin| !origin.is_long_term);
        origin.map_or(Ts::ZERO, |origin| origin.at)
    }

    /// When and why completeness is unknown, if that is the verdict.
    pub fn why_unknown(&self) -> Option<String> {
        if self.verdict() != Completeness::Unknown {
            return None;
        }

        let is_needed = |interval: &&Interval| interval.up_to > self.needed_after();
        let mut needed = self.unproven.iter().filter(is_needed);
        let first = needed.next()?;
        let end = needed.map(|later| later.up_to).max().unwrap_or(first.up_to);

        let mut why = format!(
            "from {} to {}, because {}",
            time::show(first.after).local,
            time::show(end).local,
            first.reason.as_deref().unwrap_or_default()
        );
        if let Some(log) = self.logs_without_meta.first() {
            why += &format!(". A meta is probably lost: no meta refers to the log file {log}");
        }
        Some(why)
    }
}

/// Whether a part of the log may be older than the supervision by `serve`. Only there a log file without a meta is a failure.
pub fn has_unsupervised_period(archive: &Archive) -> bool {
    lost_metas::supervised_since(archive).is_none_or(|since| since > archive.info.log_min())
}

/// Adds the holes that only the catalog knows. TiKV's own log looks complete after it has skipped lost history.
fn add_lost_history(coverage: &mut Coverage, archive: &Archive) {
    for finding in archive.catalog().findings() {
        let from = finding.from.max(coverage.start.unwrap_or_default());
        let to = finding.to.min(coverage.until);
        let is_known = |hole: &Stretch| hole.from < to && from < hole.to;

        if finding.kind == FindingKind::HistoryLost
            && from < to
            && !coverage.holes.iter().any(is_known)
        {
            let range = finding.keys();
            let position = coverage.holes.partition_point(|hole| hole.from <= from);
            coverage.holes.insert(position, Stretch { range, from, to });
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::object_name::{Generation, MetaName, log_folder};
    use pitr_notation::ranges;

    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn a_meta_refers_to_a_log_file_if_its_name_is_at_most_a_minute_older_than_the_interval() {
        let at = |ms: u64| Ts::compose(1_800_000_000_000 + ms, 0);
        let (after, record, up_to) = (at(100_000), at(100_001), at(200_000));
        let mut proof = Proof::default();
        proof.objects.until = up_to;
        proof.objects.unproven.push(Stretch {
            range: pitr_format::EncodedRange::ALL,
            from: after,
            to: up_to,
        });
        let log = format!("{}1/{}-0.log", log_folder(record), record.get());

        for (flush_ts, expected) in [(at(40_000), vec![]), (at(39_999), vec![log.clone()])] {
            let storage = fixture::log(at(0), true, ranges::everything()).await;
            let timeline = fixture::open(&storage).await;
            let meta = MetaName {
                flush_ts,
                store_id: Some(1),
                min_begin_ts: record,
                min_ts: record,
                max_ts: record,
                flags: Some(0),
                generation: Generation::G4,
            };
            for path in [meta.write(), log.clone()] {
                storage.put(&path, vec![0_u8].into()).await.unwrap();
            }
            let (mut facts, origin) = (Facts::default(), Origin::state(at(0)));
            let found = lost_metas::add(timeline.archive(), &proof, &mut facts, origin).await;
            assert_eq!(found.unwrap(), expected);
        }
    }
}
