//! Whether an archive holds everything up to a moment, and what is missing if not: what `gaps`, `verify data`
//! and `restore point` say about it.

use std::collections::{BTreeMap, BTreeSet};

use pitr_archive::coverage::{Coverage, Proof, Stretch};
use pitr_archive::inventory::gaps::of_stretch;
use pitr_archive::open::{MetaWalk, meta_paths};
use pitr_archive::verdict::{self, Cause, Facts, Grade, Origin};
use pitr_archive::{Archive, strays};
use pitr_failure::Code;
use pitr_failure::Failure;
use pitr_format::object_name::MetaName;
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::plural::counted;
use pitr_foundation::ranges::{self, RawRange};
use pitr_foundation::time;
use pitr_volume::ranges::{range_of, volume_of};
use schemars::JsonSchema;
use serde::Serialize;

use crate::archive::oldest_change;
use crate::derivation::Derivation;
use crate::doubts;
use crate::recovery_window::{ArchiveFacts, DamagedSnapshot, Stretch as Restorable};

/// Metas on each side of a gap that are asked which volumes were written then.
const BESIDE: usize = 32;
/// Gaps that are named in a message.
const NAMED: usize = 3;
const DAMAGED_RECORDS: &str = "a restore or `verify data` found damaged records in the log. `verify data` lists them; run it again after they are repaired";

/// The verdict on an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The metadata proves that every change is there.
    Proven,
    /// A part was written by somebody who leaves no proof. Nothing is known to be missing.
    Unknown,
    /// Changes are missing.
    Gaps,
}

impl Verdict {
    /// Its word.
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Proven => "proven",
            Verdict::Unknown => "unknown",
            Verdict::Gaps => "gaps",
        }
    }
}

/// What an archive holds.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CompletenessReport {
    /// The archive, without credentials.
    pub archive: String,
    /// Whether every change is there that a restore to `until` needs. It begins with the newest snapshot, so older gaps do not
    /// count.
    pub completeness: Verdict,
    /// The result of a restore to `until`, or to a newer snapshot at the end of the log. Unlike `completeness`, it includes changes that no log contains.
    pub verdict: Grade,
    /// Begin of the log, or where it was truncated; null if no object says it.
    pub start: Option<time::Shown>,
    /// Up to where it was looked.
    pub until: time::Shown,
    /// The newest moment, up to `until`, that can be restored without a loss.
    pub complete_until: time::Shown,
    /// Metas that were looked at.
    pub metas: u64,
    /// What is missing, earliest first.
    pub gaps: Vec<Gap>,
    /// What nobody proves, earliest first.
    pub unproven: Vec<Gap>,
    /// Metas that cannot be read, and log files that are gone.
    pub damaged: Vec<String>,
    /// Log files of an unproven time that no meta names. Their metas may be lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logs_without_meta: Vec<String>,
    /// Range deletes and ingested files, which no log contains, and other reasons to doubt a restore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// When the records were committed that the damaged objects hold.
    #[serde(skip)]
    damage_times: Vec<(Ts, Ts)>,
    /// Those of `damaged` that another cluster wrote.
    #[serde(skip)]
    foreign: Vec<String>,
    /// Snapshots in the archive that no restore can begin with.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged_snapshots: Vec<DamagedSnapshot>,
    /// The snapshots that `base make` made, and of what, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub made_snapshots: Vec<Derivation>,
    /// All moments that can be restored from this archive, in stretches; absent where only one restore was looked at.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restorable: Option<Vec<Restorable>>,
    /// [`CompletenessReport::restorable`] as a sentence.
    #[serde(skip)]
    window: Option<String>,
    /// The findings for a restore to `until`.
    #[serde(skip)]
    pub(super) answer: verdict::Verdict,
    /// The log holds changes only, and no snapshot in the archive can be used, though there are some.
    #[serde(skip)]
    lacks_snapshot: bool,
}

impl CompletenessReport {
    /// When changes are missing, those of damaged objects too. Where nobody knows their time it is all of it.
    pub fn holes(&self) -> Vec<(Ts, Ts)> {
        let start = self.start.as_ref().map_or(Ts::ZERO, time::Shown::ts);
        let until = self.until.ts();
        let damaged = self
            .damage_times
            .iter()
            .map(|(after, up_to)| (start.max(*after), until.min(*up_to)));
        self.gaps.iter().map(Gap::times).chain(damaged).collect()
    }
}

/// Changes of some keys in some time.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Gap {
    /// Changes after this.
    pub from: time::Shown,
    /// Changes up to this.
    pub to: time::Shown,
    /// The keys, hex.
    pub ranges: Vec<String>,
    /// The same for people.
    #[serde(skip)]
    shown_ranges: String,
    #[serde(skip)]
    raw: Vec<RawRange>,
    /// Paths of JuiceFS volumes in these ranges that were written around the first gap.
    pub volumes: Vec<String>,
    /// Whether a restore put these keys into the cluster while its log ran. A snapshot that is taken later has them.
    pub ingested: bool,
    /// The next snapshot: from there on everything can be restored again. Null if there is none yet.
    pub ends_at: Option<time::Shown>,
    /// Metas that were written in this time and are gone: how their names begin, and how many of that store were
    /// lost with them.
    pub missing: Vec<Missing>,
    /// Why nothing proves this time; absent for a gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The writer may never have received these changes.
    #[serde(skip)]
    is_uncaptured: bool,
}

/// Metas that are gone.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Missing {
    /// How the name of the last one begins.
    pub name: String,
    /// How many.
    pub metas: u64,
}

/// The volumes of which there are records in the metas before and after a gap.
async fn volumes_around(archive: &Archive, gap: &Stretch) -> Result<BTreeSet<String>, Failure> {
    let paths = meta_paths(archive.storage()).await?;
    let flush_ts = |path: &String| MetaName::parse(path).map_or(Ts::ZERO, |name| name.flush_ts);
    let behind = paths.partition_point(|path| flush_ts(path) <= gap.from);
    let near = behind.saturating_sub(BESIDE)..paths.len().min(behind + BESIDE);
    let clock = archive.env().clock.clone();
    let mut walk = MetaWalk::over(archive.storage().clone(), clock, paths[near].to_vec());
    let mut volumes = BTreeSet::new();
    while let Some(meta) = walk.next().await? {
        for slice in meta.content.into_iter().flat_map(|content| content.slices) {
            for key in [slice.info.start_key, slice.info.end_key] {
                let key = ranges::user_key(&key).unwrap_or_default();
                volumes.extend(volume_of(&key).map(str::to_owned));
            }
        }
    }
    Ok(volumes)
}

impl CompletenessReport {
    /// Describes a proof. It lists what affects a restore from `first`, and `answer` decides which of that counts.
    pub(super) async fn of(
        archive: &Archive,
        proof: Proof,
        facts: &Facts,
        first: Origin,
        answer: verdict::Verdict,
    ) -> Result<Self, Failure> {
        let (mut coverage, mut uncaptured) = (proof.objects, proof.uncaptured);
        let until = coverage.until;
        let is_listed = |gap: verdict::Gap| {
            facts.concerns(&gap.keys) && gap.effect(&first, until) > Grade::Exact
        };
        for stretches in [&mut coverage.holes, &mut coverage.unproven, &mut uncaptured] {
            stretches.retain(|stretch| is_listed(of_stretch(stretch, Cause::Missing)));
        }
        let damage = coverage
            .damage
            .iter()
            .map(ToString::to_string)
            .zip(coverage.damage_times.iter().copied());
        let (damaged, damage_times) = damage
            .filter(|(_, times)| is_listed(verdict::Gap::new(*times, Cause::Missing)))
            .unzip();
        let mut unproven = gaps(&coverage.unproven, &coverage);
        for gap in &mut unproven {
            gap.reason = Some(doubts::why_unproven(archive, gap.times()));
        }
        let times: Vec<_> = unproven.iter().map(Gap::times).collect();
        let mut logs_without_meta = strays::logs_without_meta(archive, &times).await?;
        logs_without_meta.retain(|log| oldest_change(log).is_none_or(|oldest| oldest > first.at));
        let of_snapshot = answer.findings.iter().filter(|(grade, gap)| {
            *grade == Grade::Unproven
                && matches!(gap.cause, Cause::UncapturedInSnapshot | Cause::Imported)
        });
        let of_log = uncaptured
            .iter()
            .map(|stretch| of_stretch(stretch, Cause::Uncaptured));
        unproven.extend(
            of_log
                .chain(of_snapshot.map(|(_, gap)| gap.clone()))
                .map(|gap| Gap {
                    reason: Some(gap.cause.to_string()),
                    is_uncaptured: gap.cause != Cause::Imported,
                    ..Gap::new(
                        (gap.after, gap.up_to.min(until.next())),
                        gap.keys.user_keys().into_iter().collect(),
                    )
                }),
        );
        unproven.sort_by_key(Gap::times);
        let mut gaps = gaps(&coverage.holes, &coverage);
        if let Some(first) = coverage.holes.first() {
            let volumes = volumes_around(archive, first).await?;
            for gap in &mut gaps {
                let is_hit = |volume: &&String| ranges::overlap(&gap.raw, &range_of(volume));
                gap.volumes = volumes.iter().filter(is_hit).cloned().collect();
            }
        }
        let lacks_begin =
            coverage.start.is_none() && !answer.origin.is_some_and(|origin| origin.is_snapshot);
        let completeness = if lacks_begin || answer.grade == Grade::Refused {
            Verdict::Gaps
        } else if answer.gaps().any(|gap| gap.cause.change().is_none()) {
            Verdict::Unknown
        } else {
            Verdict::Proven
        };
        let foreign = coverage.damage.iter().filter(|damage| damage.is_foreign());
        Ok(CompletenessReport {
            archive: archive.info.uri.clone(),
            completeness,
            verdict: answer.grade,
            start: coverage.start.map(time::show),
            until: time::show(until),
            complete_until: time::show(coverage.complete_until()),
            metas: coverage.metas,
            gaps,
            unproven,
            damaged,
            damage_times,
            foreign: foreign.map(ToString::to_string).collect(),
            logs_without_meta,
            warnings: Vec::new(),
            damaged_snapshots: Vec::new(),
            made_snapshots: Vec::new(),
            restorable: None,
            window: None,
            answer,
            lacks_snapshot: false,
        })
    }

    /// Adds what is known about the rest of the archive, which begins with `first`.
    pub(super) fn add_other_times(&mut self, shown: &ArchiveFacts, first: Origin) {
        let (facts, window, until) = (&shown.inventory.facts, shown.window(), self.until.ts());
        for gap in &mut self.gaps {
            gap.ends_at = facts.snapshot_after(gap.to.ts()).map(time::show);
        }
        for gap in &facts.gaps {
            if gap.cause == Cause::Corrupt && gap.effect(&first, until) > Grade::Exact {
                self.damaged.push(DAMAGED_RECORDS.to_owned());
                self.damage_times.push((gap.after, gap.up_to));
            } else if gap.cause.change().is_some()
                && (gap.after < until || self.answer.gaps().any(|found| found == gap))
            {
                let end = match facts.snapshot_after(gap.up_to) {
                    Some(at) => format!("the snapshot of {} has it", time::show(at).local),
                    None => doubts::remedy(gap),
                };
                self.warnings
                    .push(format!("{}; {end}", doubts::describe(gap)));
            }
        }
        if self.completeness != Verdict::Gaps {
            self.complete_until = self.until.clone();
        } else if let Some((_, to)) = window.stretches().iter().rfind(|(from, _)| *from <= until) {
            self.complete_until = time::show((*to).min(until));
        }
        let judged = if Some(until) == facts.log_end {
            window.latest()
        } else {
            Some(until)
        };
        self.verdict = judged.map_or(Grade::Refused, |time| facts.at(time).grade);
        self.damaged_snapshots.clone_from(&shown.damaged_snapshots);
        self.lacks_snapshot =
            facts.origins().next().is_none() && !self.damaged_snapshots.is_empty();
        if self.lacks_snapshot {
            self.completeness = Verdict::Gaps;
        }
        self.made_snapshots = shown
            .inventory
            .snapshots
            .iter()
            .filter_map(Derivation::of)
            .collect();
        self.restorable = Some(window.restorable());
        self.window = Some(window.sentence(None));
    }

    /// Why changes to keys that begin with `r` are probably missing, if the cluster had such keys.
    pub(super) fn why_uncaptured(&self) -> Option<&str> {
        self.unproven
            .iter()
            .find(|gap| gap.is_uncaptured)?
            .reason
            .as_deref()
    }

    /// The time of the state with which a restore to `until` begins.
    fn needed_after(&self) -> Ts {
        self.answer.origin.map_or(Ts::ZERO, |origin| origin.at)
    }

    /// Whether a listed interval is among the causes of the result, and not only of older times.
    fn is_needed(&self, (_, up_to): (Ts, Ts)) -> bool {
        up_to > self.needed_after()
    }

    /// When and why completeness is unknown, if that is the verdict.
    pub fn why_unknown(&self) -> Option<String> {
        let mut needed = self
            .unproven
            .iter()
            .filter(|gap| self.is_needed(gap.times()));
        let first = needed
            .next()
            .filter(|_| self.completeness == Verdict::Unknown)?;
        let to = needed
            .map(|gap| &gap.to)
            .max_by_key(|to| to.tso)
            .unwrap_or(&first.to);
        let strays = match &self.logs_without_meta[..] {
            [] => String::new(),
            [log, ..] => format!(". A meta is probably lost: no meta refers to the log file {log}"),
        };
        let reason = first.reason.as_deref().unwrap_or_default();
        Some(format!(
            "from {} to {}, because {reason}{strays}",
            first.from.local, to.local
        ))
    }

    /// Lines for people.
    pub fn text(&self) -> String {
        let mut lines = vec![match self.completeness {
            Verdict::Proven if !self.warnings.is_empty() && self.why_uncaptured().is_none() => {
                "complete: the log is proven, but see the warnings".to_owned()
            }
            Verdict::Proven if !self.holes().is_empty() || self.why_uncaptured().is_some() => {
                let snapshot = time::show(self.needed_after()).local;
                format!("complete: yes, proven since the snapshot of {snapshot}")
            }
            Verdict::Proven => "complete: yes, proven".to_owned(),
            Verdict::Unknown => format!(
                "complete: unknown {}",
                self.why_unknown().unwrap_or_default()
            ),
            Verdict::Gaps => "complete: no".to_owned(),
        }];
        let start = self.start.as_ref();
        lines.push(format!(
            "from:     {}\nto:       {}",
            start.map_or("unknown".to_owned(), |start| start.local.clone()),
            self.until.local
        ));
        let begin = self
            .made_snapshots
            .iter()
            .find(|made| made.at.tso == self.needed_after().get());
        lines.extend(begin.map(|made| format!("snapshot: {}", made.line())));
        lines.extend(
            self.gaps
                .iter()
                .map(|gap| format!("missing:  {}", gap.line())),
        );
        let unproven = self
            .unproven
            .iter()
            .filter(|gap| gap.is_uncaptured || self.completeness == Verdict::Unknown);
        lines.extend(unproven.map(|gap| format!("unproven: {}", gap.line())));
        lines.extend(self.damaged.iter().map(|what| format!("damaged:  {what}")));
        let snapshots = self.damaged_snapshots.iter();
        lines.extend(snapshots.map(|snapshot| {
            let DamagedSnapshot { at, what } = snapshot;
            format!("damaged:  the snapshot of {}: {what}", at.local)
        }));
        lines.extend(self.warnings.iter().map(|what| format!("warning:  {what}")));
        lines.extend(self.window.clone());
        lines.join("\n")
    }

    /// What somebody should look at although the newest state can be restored.
    pub fn warning(&self) -> Option<String> {
        let is_lost = |gap: &Gap| !gap.ingested;
        let is_damaged = !self.damaged.is_empty() || !self.damaged_snapshots.is_empty();
        let is_wanted =
            self.completeness != Verdict::Gaps && (is_damaged || self.gaps.iter().any(is_lost));
        is_wanted.then(|| {
            "parts of the archive are missing or damaged. Points in time that need them cannot be restored, unless the \
             objects are recovered with `tikv-pitr archive repair -s URL --from COPY` or from an older version of the bucket"
                .to_owned()
        })
    }

    /// Fails if a restore to `until` lacks something.
    pub fn judge(&self) -> Result<(), Failure> {
        if self.completeness != Verdict::Gaps {
            return Ok(());
        }
        let mut damaged = self.damaged.iter().zip(&self.damage_times);
        if let Some((first, _)) = damaged.find(|(_, times)| self.is_needed(**times)) {
            let failure = Failure::new(Code::ArchiveDamaged, first).at(&self.archive);
            if self.foreign.contains(first) {
                return Err(failure.action("delete the object, and run the command again"));
            }
            return Err(failure);
        }
        let is_open = |gap: &&Gap| self.is_needed(gap.times());
        let open: Vec<_> = self.gaps.iter().filter(is_open).collect();
        let Some(first) = open.first() else {
            return Err(self.failure_without_gap());
        };
        let more = match open.len() {
            1 => String::new(),
            n => format!(" (and {})", counted(n - 1, "more gap")),
        };
        let failure = Failure::new(
            Code::ArchiveIncomplete,
            format!("changes are missing{more}"),
        );
        Err(failure
            .at(format!("{}: {}", self.archive, first.line()))
            .effect(format!(
                "the archive is complete up to {}",
                self.complete_until.local
            )))
    }

    fn failure_without_gap(&self) -> Failure {
        match self.damaged_snapshots.last() {
            Some(DamagedSnapshot { at, what }) if self.lacks_snapshot => {
                let what =
                    format!("no snapshot can be used, and the log holds changes only: {what}");
                Failure::new(Code::ArchiveDamaged, what)
                    .at(format!("{}, the snapshot of {}", self.archive, at.local))
                    .effect("nothing can be restored without an external snapshot")
                    .action(
                        "recover the object with `tikv-pitr archive repair -s URL --from COPY` and run `tikv-pitr verify data -s URL`, or take a new \
                         snapshot: `tikv-pitr snapshot create -u PD:2379`",
                    )
            }
            _ if self.start.is_some() => {
                let causes: Vec<_> = self
                    .answer
                    .gaps()
                    .take(NAMED)
                    .map(doubts::describe)
                    .collect();
                Failure::new(Code::ArchiveIncomplete, causes.join("; ")).at(&self.archive)
            }
            _ => {
                let what = "the start of the log is unknown: `backupmeta` is missing";
                Failure::new(Code::ArchiveIncomplete, what)
                    .at(&self.archive)
                    .action(
                        "recover `backupmeta` with `tikv-pitr archive repair -s URL --from COPY`",
                    )
            }
        }
    }
}

impl Gap {
    fn new((from, to): (Ts, Ts), keys: Vec<RawRange>) -> Self {
        Gap {
            from: time::show(from),
            to: time::show(to),
            ranges: keys.iter().map(ranges::show).collect(),
            shown_ranges: ranges::show_all_as_text(&keys),
            raw: keys,
            volumes: Vec::new(),
            ingested: false,
            ends_at: None,
            missing: Vec::new(),
            reason: None,
            is_uncaptured: false,
        }
    }

    /// Changes are missing after the first and up to the second moment.
    fn times(&self) -> (Ts, Ts) {
        (self.from.ts(), self.to.ts())
    }

    fn line(&self) -> String {
        let missing: Vec<_> = self
            .missing
            .iter()
            .take(NAMED)
            .map(|missing| match missing.metas {
                1 => format!("{}….meta is gone", missing.name),
                n => format!("{n} metas up to {}….meta are gone", missing.name),
            })
            .collect();
        let why = match missing.is_empty() {
            true if self.ingested && self.ends_at.is_some() => {
                ": a restore wrote or deleted them, bypassing the log".to_owned()
            }
            true if self.ingested => {
                ": a restore wrote or deleted them, bypassing the log; the gap ends with the next snapshot"
                    .to_owned()
            }
            true => self.reason.as_ref().map_or(String::new(), |why| format!(": {why}")),
            false => format!(": {}", missing.join(", ")),
        };
        let volumes = self.volumes.iter().map(|volume| format!("{volume:?}"));
        let volumes = match volumes.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => none,
            names => format!(" (JuiceFS volumes {names})"),
        };
        let end = self.ends_at.as_ref().map_or(String::new(), |at| {
            format!("; it ends with the snapshot of {}", at.local)
        });
        format!(
            "{} to {}, {}{volumes}{why}{end}",
            self.from.local, self.to.local, self.shown_ranges
        )
    }
}

/// One entry for all ranges of the same time.
fn gaps(stretches: &[Stretch], coverage: &Coverage) -> Vec<Gap> {
    let mut by_time = BTreeMap::<(Ts, Ts), Vec<RawRange>>::new();
    for Stretch { range, from, to } in stretches {
        let raw = EncodedRange::user_keys(range).unwrap_or_default();
        by_time.entry((*from, *to)).or_default().push(raw);
    }
    let mut missing_by_time = coverage.missing.clone();
    missing_by_time.sort_by_key(|metas| metas.flush_ts);
    let gap = |((from, to), ranges): ((Ts, Ts), Vec<RawRange>)| {
        // The next writer may have read what the last missing meta held at its end.
        let last = missing_by_time.iter().find(|metas| to <= metas.flush_ts);
        let until = last.map_or(to, |metas| metas.flush_ts);
        let missing = missing_by_time
            .iter()
            .filter(|metas| from < metas.flush_ts && metas.flush_ts <= until);
        Gap {
            ingested: coverage.ingested.iter().any(|note| {
                let is_then = from < note.end.unwrap_or(Ts::MAX) && note.begin < to;
                is_then
                    && note
                        .ranges
                        .iter()
                        .any(|range| ranges::overlap(&ranges, range))
            }),
            missing: missing
                .map(|metas| Missing {
                    name: metas.last_name(),
                    metas: metas.count,
                })
                .collect(),
            ..Gap::new((from, to), ranges)
        }
    };
    by_time.into_iter().map(gap).collect()
}
