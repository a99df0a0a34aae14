//! The list that `check` shows: one line for each thing that has to be true.

use std::fmt;

use pitr_failure::{Advice, Code, Failure};
use schemars::JsonSchema;
use serde::Serialize;

use super::{Command, Consequence, Requirement};

/// How one line of the list stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// As it should be.
    Ok,
    /// It works, and somebody should look.
    Warn,
    /// Logs or restores do not work.
    Fail,
}

/// One line of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Finding {
    /// What was looked at.
    pub name: String,
    /// How it stands.
    pub verdict: Verdict,
    /// What was found.
    pub found: String,
    /// What to do; empty where there is nothing to do.
    pub action: Advice,
}

/// The whole list.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Report {
    /// In the order in which things depend on each other: what fails first explains what fails later.
    pub findings: Vec<Finding>,
    /// The first of them: the verb ends with it.
    #[serde(skip)]
    failure: Option<Failure>,
}

impl Report {
    /// The worst of all.
    pub fn verdict(&self) -> Verdict {
        let verdicts = self.findings.iter().map(|finding| finding.verdict);
        verdicts.max().unwrap_or(Verdict::Ok)
    }

    /// What is not as it should be, a line each.
    pub fn troubles(&self) -> impl Iterator<Item = String> {
        let bad = |finding: &&Finding| finding.verdict != Verdict::Ok;
        self.findings.iter().filter(bad).map(|finding| {
            let Finding {
                name,
                found,
                action,
                ..
            } = finding;
            format!("{name}: {found} → {action}")
        })
    }

    /// Fails with the first failure of the list; a warning is none.
    pub fn judge(&self) -> Result<(), Failure> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Adds a line that is as it should be.
    pub fn add(&mut self, name: impl Into<String>, found: impl Into<String>) {
        self.mend(name, Verdict::Ok, found, Advice::default());
    }

    /// Adds a line with what to do.
    pub fn mend(
        &mut self,
        name: impl Into<String>,
        verdict: Verdict,
        found: impl Into<String>,
        action: impl Into<Advice>,
    ) {
        let finding = Finding {
            name: name.into(),
            verdict,
            found: found.into(),
            action: action.into(),
        };
        if verdict == Verdict::Fail {
            self.failure.get_or_insert_with(|| {
                Failure::new(Code::NotProtected, &finding.found).action(&finding.action)
            });
        }
        self.findings.push(finding);
    }

    /// Adds a failure, with its own way to mend it.
    pub fn failed(&mut self, name: impl Into<String>, failure: &Failure) {
        self.failure.get_or_insert_with(|| failure.clone());
        self.add_failure(name.into(), Verdict::Fail, failure);
    }

    fn add_failure(&mut self, name: String, verdict: Verdict, failure: &Failure) {
        let found = if failure.place.is_empty() || failure.place == name {
            failure.what.clone()
        } else {
            format!("{}: {}", failure.place, failure.what)
        };
        self.mend(name, verdict, found, failure.action.clone());
    }

    /// Adds a requirement that is not met. `begins_log`: no log exists yet.
    pub fn unmet(
        &mut self,
        name: impl Into<String>,
        requirement: &Requirement,
        begins_log: bool,
        failure: &Failure,
    ) {
        match requirement.consequence(Command::Check, begins_log) {
            Consequence::Refuse | Consequence::RefuseNewLog => self.failed(name, failure),
            Consequence::Warn => self.add_failure(name.into(), Verdict::Warn, failure),
            Consequence::Ignore => {}
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widest = self.findings.iter().map(|finding| finding.name.len());
        let width = widest.max().unwrap_or_default();
        let lines = self.findings.iter().map(|finding| {
            let verdict = match finding.verdict {
                Verdict::Ok => "OK  ",
                Verdict::Warn => "WARN",
                Verdict::Fail => "FAIL",
            };
            let line = format!("{verdict}  {:width$}  {}", finding.name, finding.found);
            if finding.action.is_empty() {
                line
            } else {
                format!("{line}\n      {:width$}  → {}", "", finding.action)
            }
        });
        f.write_str(&lines.collect::<Vec<_>>().join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_line_decides_and_each_line_has_its_mend_below_it() {
        let mut report = Report::default();
        report.add("PD", "answers");
        report.mend("sidecars", Verdict::Warn, "none for store 4", "start one");
        assert_eq!((report.verdict(), report.judge()), (Verdict::Warn, Ok(())));
        assert_eq!(
            report.to_string(),
            "OK    PD        answers\nWARN  sidecars  none for store 4\n                → start one"
        );
        report.mend("log", Verdict::Fail, "no log", "start one");
        assert_eq!(report.judge().unwrap_err().what, "no log");
    }
}
