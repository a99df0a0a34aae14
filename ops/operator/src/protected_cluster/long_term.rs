//! Passes the policy of long-term states to `log truncate`.
//!
//! That command refuses a count below the stored one. Such a count is left out and reported, so that the log is still truncated.

use pitr_catalog::states::policy::parse_zone;
use pitr_catalog::states::{KeepPolicy, Unit};

use crate::kinds::ProtectedClusterSpec;
use crate::problem::Problem;

/// Returns the flags for a spec. `stored` is the policy of the archive, if it has one that could be read.
pub fn flags(spec: &ProtectedClusterSpec, stored: Option<&KeepPolicy>) -> Vec<String> {
    let zone = spec.keep_timezone.iter();
    counts(spec)
        .filter(|(unit, count)| stored.is_none_or(|stored| *count >= stored.count(*unit)))
        .map(flag)
        .chain(zone.map(|zone| format!("--keep-timezone={zone}")))
        .collect()
}

/// Reports the counts that [`flags`] leaves out.
pub fn ignored(spec: &ProtectedClusterSpec, stored: &KeepPolicy) -> Option<Problem> {
    let lower: Vec<_> = counts(spec)
        .filter(|(unit, count)| *count < stored.count(*unit))
        .map(flag)
        .collect();
    (!lower.is_empty()).then(|| {
        Problem::new(
            format!("the archive still retains long-term states by a longer policy: {stored}"),
            format!(
                "to delete the older states, run `tikv-pitr log truncate -s URL {} --shorten-policy --yes`",
                lower.join(" ")
            ),
        )
    })
}

/// Fails if the time zone is unknown, with which every truncation would fail.
pub fn check_zone(spec: &ProtectedClusterSpec) -> Result<(), Problem> {
    match spec.keep_timezone.as_deref().map(parse_zone) {
        Some(Err(failure)) => Err(Problem::new(failure.what, "correct `keepTimezone`")),
        _ => Ok(()),
    }
}

fn counts(spec: &ProtectedClusterSpec) -> impl Iterator<Item = (Unit, u32)> {
    [
        (Unit::Week, spec.keep_weekly),
        (Unit::Month, spec.keep_monthly),
        (Unit::Year, spec.keep_yearly),
    ]
    .into_iter()
    .filter_map(|(unit, count)| Some((unit, count?)))
}

fn flag((unit, count): (Unit, u32)) -> String {
    format!("--keep-{}={count}", unit.rule())
}
