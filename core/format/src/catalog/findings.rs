//! What checks and detectors have learned about the log.

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::finding::{Finding, FindingKind};

/// Findings that are recorded at most.
const MAX_FINDINGS: usize = 256;

/// What the index of the long-term states should contain. Without this, the loss of their folder would look as if there were none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownStates {
    /// The TSOs of the states.
    pub times: std::collections::BTreeSet<u64>,
    /// The weeks, months and years of the policy.
    pub counts: [u32; 3],
    /// Its time zone.
    pub timezone: String,
}

impl Catalog {
    /// Returns the recorded losses and blind intervals, in the order in which they were found.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Adds a finding, or extends one with the same beginning. If there are too many, the older ones become less precise.
    pub fn put_finding(&mut self, found: &Finding) {
        // A difference is certain from its end on, so a later end would weaken it.
        let is_extended = |known: &&mut Finding| {
            (&known.kind, known.from, known.keys()) == (&found.kind, found.from, found.keys())
                && (found.kind != FindingKind::Difference || known.to == found.to)
        };
        match self.findings.iter_mut().find(is_extended) {
            Some(known) => known.to = known.to.max(found.to),
            None => self.findings.push(found.clone()),
        }

        if self.findings.len() > MAX_FINDINGS {
            self.merge_oldest_finding();
        }
    }

    fn merge_oldest_finding(&mut self) {
        for position in 0..self.findings.len() {
            let oldest = self.findings[position].clone();
            let mut later = self.findings[position + 1..].iter_mut();
            if let Some(next) = later.find(|next| next.kind == oldest.kind) {
                let times = (oldest.from.min(next.from), oldest.to.max(next.to));
                *next = Finding::new(oldest.kind, times, oldest.detail);
                self.findings.remove(position);
                return;
            }
        }
    }

    /// Adds to [`Catalog::logged_ddl`], and drops the intervals that concern no recorded change.
    pub fn put_logged_ddl(&mut self, intervals: &[(u64, u64)]) {
        let mut all = crate::ts::joined(self.logged_ddl.iter().chain(intervals).copied());
        all.retain(|(after, up_to)| {
            (self.unlogged.iter())
                .any(|change| *after < change.to.get() && change.from.get() <= *up_to)
        });
        self.logged_ddl = all;
    }

    /// Makes the audits due again that could not compare, because the objects that they lacked may be back.
    pub fn reopen_audits(&mut self) {
        for finding in &self.findings {
            if finding.kind == FindingKind::Uncompared {
                self.evidence.examined = self.evidence.examined.min(finding.to.prev());
            }
        }
    }

    /// Removes the findings for which `is_retained` is false.
    pub fn retain_findings(&mut self, is_retained: impl FnMut(&Finding) -> bool) {
        self.findings.retain(is_retained);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{CatalogError, HEADER, HoldEntry};
    use super::*;
    use crate::{Ts, sealed};

    fn at(ms: u64) -> Ts {
        Ts::compose(ms, 0)
    }

    fn json_of(catalog: &Catalog) -> Value {
        serde_json::from_slice(sealed::open(HEADER, &catalog.encode()).unwrap()).unwrap()
    }

    fn decode(document: &Value) -> Result<Catalog, CatalogError> {
        Catalog::decode(&sealed::seal(HEADER, document.to_string().as_bytes()))
    }

    #[test]
    fn members_of_a_later_version_survive_a_change_at_any_depth() {
        let mut document = json_of(&Catalog::default());
        document["policy"] = json!({"monthly": u64::MAX});
        document["evidence"] = json!({"examined": 1, "period": 7});
        document["holds"] = json!([
            {"name": "a", "at": 1, "made": 1, "until": 5},
            {"name": "b", "at": 2, "made": 2, "until": 6},
        ]);
        document["findings"] = json!([{"kind": "new_kind", "from": 1, "to": 2, "store": 4}]);

        let mut catalog = decode(&document).unwrap();
        catalog.holds.remove(0);
        catalog.holds[0].at = Ts::new(3);
        catalog.holds.push(HoldEntry {
            name: "c".to_owned(),
            at: Ts::new(4),
            made: Ts::new(4),
        });

        let written = json_of(&catalog);
        assert_eq!(written["policy"], document["policy"]);
        assert_eq!(written["evidence"]["period"], 7);
        assert_eq!(written["findings"][0]["kind"], "new_kind");
        assert_eq!(written["findings"][0]["store"], 4);
        assert_eq!(
            written["holds"],
            json!([
                {"name": "b", "at": 3, "made": 2, "until": 6},
                {"name": "c", "at": 4, "made": 4},
            ])
        );
    }

    #[test]
    fn a_required_feature_that_is_unknown_refuses_the_catalog() {
        let mut document = json_of(&Catalog::default());
        document["requires"] = json!([]);
        assert!(decode(&document).is_ok());

        // The feature may have changed the form of any member.
        let newer = json!({"requires": ["tiers"], "snapshots": {}});
        assert_eq!(decode(&newer), Err(CatalogError::Newer));
    }

    #[test]
    fn too_many_findings_are_merged_without_losing_a_time() {
        let mut catalog = Catalog::default();
        for number in 0..2 * MAX_FINDINGS as u64 {
            let kind =
                [FindingKind::HistoryLost, FindingKind::Difference][number as usize % 2].clone();
            catalog.put_finding(&Finding::new(
                kind,
                (at(10 * number + 1), at(10 * number + 5)),
                "",
            ));
        }

        assert_eq!(catalog.findings().len(), MAX_FINDINGS);
        for number in 0..2 * MAX_FINDINGS as u64 {
            let time = at(10 * number + 3);
            let is_lost = number % 2 == 0;
            let is_covered = catalog.findings().iter().any(|found| {
                (found.kind == FindingKind::HistoryLost) == is_lost
                    && (found.from..=found.to).contains(&time)
            });
            assert!(is_covered, "{number}");
        }
    }
}
