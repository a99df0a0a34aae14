//! Records losses and blind detectors in the catalog, where every reader finds them.

use pitr_archive::Archive;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::finding::{Finding, FindingKind};
use pitr_notation::{ranges, time};

use crate::catalog;

/// Records findings. A writer of the log calls this before its checkpoint passes them.
pub async fn record(archive: &Archive, findings: &[Finding]) -> Result<(), Failure> {
    let add = |catalog: &mut Catalog| put(catalog, findings);
    catalog::record(archive, add).await.map(drop)
}

/// Adds findings to a catalog, without the keys that an encrypted archive must not show.
pub fn put(catalog: &mut Catalog, findings: &[Finding]) {
    for finding in findings {
        if catalog.key_ring.is_some() {
            catalog.put_finding(&finding.clone().concealed());
        } else {
            catalog.put_finding(finding);
        }
    }
}

/// Ends the intervals in which a detector is blind. Without an `end` they are withdrawn, because the detector has caught up with them.
pub async fn end_unmonitored(archive: &Archive, end: Option<Ts>) -> Result<(), Failure> {
    let change = |catalog: &mut Catalog| {
        let open: Vec<_> = unmonitored(catalog).cloned().collect();
        catalog.retain_findings(|finding| !open.contains(finding));

        let Some(end) = end else { return };
        for mut finding in open {
            finding.to = end;
            catalog.put_finding(&finding);
        }
    };
    catalog::record(archive, change).await.map(drop)
}

/// Records an interval that nobody has watched. It replaces the open ones, and begins no later than they do.
pub async fn record_unwatched(archive: &Archive, finding: &Finding) -> Result<(), Failure> {
    let change = |catalog: &mut Catalog| {
        let open: Vec<_> = unmonitored(catalog).cloned().collect();
        catalog.retain_findings(|known| !open.contains(known));

        let mut finding = finding.clone();
        finding.from = open
            .iter()
            .fold(finding.from, |from, known| from.min(known.from));
        catalog.put_finding(&finding);
    };
    catalog::record(archive, change).await.map(drop)
}

/// Returns the findings about detectors that are still blind.
pub fn unmonitored(catalog: &Catalog) -> impl Iterator<Item = &Finding> {
    let findings = catalog.findings().iter();
    findings.filter(|finding| finding.kind == FindingKind::Unmonitored && finding.is_open())
}

/// Describes the newest difference between the log and the cluster that the archive still has.
pub fn newest_difference(catalog: &Catalog) -> Option<String> {
    let is_difference = |finding: &&Finding| {
        finding.kind == FindingKind::Difference && finding.to > catalog.truncated_to
    };
    let differences = catalog.findings().iter().filter(is_difference);
    let newest = differences.clone().next_back()?;

    let together = differences.filter(|finding| finding.from == newest.from);
    let keys = together.map(|finding| (finding.start.clone(), finding.end.clone()));
    Some(format!(
        "{}, by changes after {}, in {}",
        newest.detail,
        time::show(newest.from).local,
        ranges::show_all_as_text(&keys.collect::<Vec<_>>())
    ))
}
