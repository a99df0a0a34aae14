//! What `gaps` and `verify data` print about the completeness of an archive.

use pitr_archive::coverage::Completeness;
use pitr_archive::verdict::Grade;
use pitr_catalog::derivation::Derivation;
use pitr_catalog::doubts;
use pitr_notation::{ranges, time};
use pitr_reader::DamagedSnapshot;
use pitr_reader::completeness::{Interval, LogProof, describe_damage};
use pitr_recovery_window::Stretch as Restorable;
use pitr_recovery_window::assessment::Assessment;
use schemars::JsonSchema;
use serde::Serialize;

/// What an archive holds.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct CompletenessReport {
    /// The archive, without credentials.
    archive: String,
    /// Whether every change is there that a restore to `until` needs. It begins with the newest snapshot, so older gaps do not
    /// count.
    completeness: Completeness,
    /// The result of a restore to `until`, or to a newer snapshot at the end of the log. Unlike `completeness`, it includes changes that no log contains.
    verdict: Grade,
    /// Whether `verdict` is `exact`.
    verified: bool,
    /// Begin of the log, or where it was truncated; null if no object says it.
    start: Option<time::Shown>,
    /// Up to where it was looked.
    until: time::Shown,
    /// The newest moment, up to `until`, that can be restored without a loss.
    complete_until: time::Shown,
    /// Metas that were looked at.
    metas: u64,
    /// What is missing, earliest first.
    gaps: Vec<Gap>,
    /// What nobody proves, earliest first.
    unproven: Vec<Gap>,
    /// Metas that cannot be read, and log files that are gone.
    damaged: Vec<String>,
    /// Log files of an unproven time that no meta names. Their metas may be lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    logs_without_meta: Vec<String>,
    /// Range deletes and ingested files, which no log contains, and other reasons to doubt a restore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// Snapshots in the archive that no restore can begin with.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    damaged_snapshots: Vec<DamagedSnapshot>,
    /// Long-term states that are missing or damaged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    damaged_states: Vec<String>,
    /// The snapshots that `snapshot create --from-archive` made, and of what, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    made_snapshots: Vec<Derivation>,
    /// All moments that can be restored from this archive, in stretches; absent where only one restore was looked at.
    #[serde(skip_serializing_if = "Option::is_none")]
    restorable: Option<Vec<Restorable>>,
}

/// Changes of some keys in some time.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Gap {
    /// Changes after this.
    from: time::Shown,
    /// Changes up to this.
    to: time::Shown,
    /// The keys, hex.
    ranges: Vec<String>,
    /// Paths of JuiceFS volumes in these ranges that were written around the first gap.
    volumes: Vec<String>,
    /// Whether a restore put these keys into the cluster while its log ran. A snapshot that is taken later has them.
    ingested: bool,
    /// The next snapshot: from there on everything can be restored again. Null if there is none yet.
    ends_at: Option<time::Shown>,
    /// Metas that were written in this time and are gone: how their names begin, and how many of that store were
    /// lost with them.
    missing: Vec<Missing>,
    /// Why nothing proves this time; absent for a gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// Metas that are gone.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Missing {
    /// How the name of the last one begins.
    name: String,
    /// How many.
    metas: u64,
}

impl CompletenessReport {
    pub fn of(assessment: &Assessment) -> Self {
        let log = &assessment.completeness;
        let snapshots = assessment.archive.inventory.snapshots.iter();
        CompletenessReport {
            archive: log.archive.clone(),
            completeness: log.verdict(),
            verdict: assessment.grade(),
            verified: assessment.grade() == Grade::Exact,
            start: log.start.map(time::show),
            until: time::show(log.until),
            complete_until: time::show(log.complete_until),
            metas: log.metas,
            gaps: log.missing.iter().map(Gap::of).collect(),
            unproven: log.unproven.iter().map(Gap::of).collect(),
            damaged: log.damage.iter().map(describe_damage).collect(),
            logs_without_meta: log.logs_without_meta.clone(),
            warnings: warnings(assessment),
            damaged_snapshots: assessment.archive.damaged_snapshots.clone(),
            damaged_states: assessment.damaged_states.clone(),
            made_snapshots: snapshots.filter_map(Derivation::of).collect(),
            restorable: Some(assessment.archive.window().restorable()),
        }
    }
}

impl Gap {
    fn of(interval: &Interval) -> Self {
        let missing = interval.lost_metas.iter().map(|metas| Missing {
            name: metas.last_name(),
            metas: metas.count,
        });
        Gap {
            from: time::show(interval.after),
            to: time::show(interval.up_to),
            ranges: interval.keys.iter().map(ranges::show).collect(),
            volumes: interval.volumes.clone(),
            ingested: interval.is_ingested,
            ends_at: interval.ends_at.map(time::show),
            missing: missing.collect(),
            reason: interval.reason.clone(),
        }
    }
}

fn warnings(assessment: &Assessment) -> Vec<String> {
    let facts = &assessment.archive.inventory.facts;
    let mut warnings = Vec::new();
    for gap in assessment.unlogged_changes() {
        let end = match facts.snapshot_after(gap.up_to) {
            Some(at) => format!("the snapshot of {} has it", time::show(at).local),
            None => doubts::remedy(gap).to_string(),
        };
        warnings.push(format!("{}; {end}", doubts::describe(gap)));
    }
    warnings.extend(assessment.stale_checkpoint.as_deref().map(str::to_owned));
    warnings.extend(assessment.unproven_tail.iter().map(ToString::to_string));
    warnings
}

/// The report as lines for people.
pub(super) fn text(assessment: &Assessment) -> String {
    let log = &assessment.completeness;
    let report = CompletenessReport::of(assessment);
    let start = report.start.as_ref().map_or("unknown", |at| &at.local);
    let mut lines = vec![
        format!("complete: {}", headline(log, !report.warnings.is_empty())),
        format!("from:     {start}"),
        format!("to:       {}", report.until.local),
    ];

    for made in &report.made_snapshots {
        if made.at.ts() == log.needed_after() {
            lines.push(format!("snapshot: {}", made.line()));
        }
    }
    for interval in &log.missing {
        lines.push(format!("missing:  {interval}"));
    }
    for interval in &log.unproven {
        if interval.is_uncaptured || log.verdict() == Completeness::Unknown {
            lines.push(format!("unproven: {interval}"));
        }
    }
    for what in report.damaged.iter().chain(&report.damaged_states) {
        lines.push(format!("damaged:  {what}"));
    }
    for DamagedSnapshot { at, what } in &report.damaged_snapshots {
        lines.push(format!("damaged:  the snapshot of {}: {what}", at.local));
    }
    for warning in &report.warnings {
        lines.push(format!("warning:  {warning}"));
    }

    // The verdict above concerns one point in time, and a snapshot hides the doubts before it.
    let window = assessment.archive.window();
    lines.push(window.sentence(None));
    lines.extend(window.doubt_lines());
    lines.join("\n")
}

fn headline(log: &LogProof, has_warnings: bool) -> String {
    let has_uncaptured = log.uncaptured().is_some();
    match log.verdict() {
        Completeness::Proven if has_warnings && !has_uncaptured => {
            "the log is proven, but see the warnings".to_owned()
        }
        Completeness::Proven if has_uncaptured || !log.holes().is_empty() => {
            let snapshot = time::show(log.needed_after()).local;
            format!("yes, proven since the snapshot of {snapshot}")
        }
        Completeness::Proven => "yes, proven".to_owned(),
        Completeness::Unknown => format!("unknown {}", log.why_unknown().unwrap_or_default()),
        Completeness::Gaps => "no".to_owned(),
    }
}
