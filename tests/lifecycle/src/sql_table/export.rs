//! Runs `tables export`, and compares its files with the rows of the model. Its catalog and its time also serve the checks of DDL.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use pitr_catalog::When;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::LogSource;
use pitr_tables::export::{self, Format, Request};
use pitr_tables::{Catalog, Since};

use super::{Rows, table_name};
use crate::answers::{Answer, Data, reports_loss, require_cause, state_of};
use crate::oracle::{Quality, Selection};
use crate::steps::Time;
use crate::{Invariant, Reply, Violation, World};

/// Like these keys, those of the table are neither imported nor uncaptured.
const KEYS: Selection = Selection::Part;

impl World {
    /// As [`Step::ExportTable`](crate::Step::ExportTable), but returns how the product has answered.
    pub fn export_table(&self, time: Option<Time>) -> Result<Reply, Violation> {
        self.block_on(Box::pin(self.check_export(time)))
    }

    pub(crate) async fn check_export(&self, time: Option<Time>) -> Result<Reply, Violation> {
        let asked = time.map(|time| self.resolve(time));
        let mut question = self.question(&self.storage, asked, KEYS);
        let dir = tempfile::tempdir().unwrap();
        let request = Request {
            to: dir.path().to_owned(),
            format: [Format::Sql, Format::Csv][self.times.len() % 2],
            rename: None,
            partitions: Vec::new(),
            zone: None,
            temp_dir: self.temp_dir(),
        };
        let (answer, catalog) = match Box::pin(self.export_as_advised(asked, &request)).await {
            Ok((answer, catalog)) => (Ok(answer), Some(catalog)),
            Err(failure) => (Err(failure), None),
        };

        let (table, known_drop) = (&self.model.table, self.readable_drop());
        match &answer {
            Ok(answer) => {
                let (at, found) = (answer.at, rows_in(dir.path(), request.format));
                let expected = table.rows_at(at);
                if expected.is_none() || found != expected {
                    let what = format!("the export of {at} has {found:?} instead of {expected:?}");
                    return Invariant::RightOrRefused.violated(what);
                }
                if asked.is_none() {
                    if known_drop.is_some_and(|dropped| at != dropped.prev()) {
                        let what = format!("{at} is not just before the drop at {known_drop:?}");
                        return Invariant::RightOrRefused.violated(what);
                    }
                    // The search for the drop reads more of the log, and may warn about that.
                    question = self.question(&self.storage, Some(at), KEYS).unpromised();
                }
            }
            Err(failure) => {
                if fs::read_dir(dir.path())
                    .unwrap()
                    .any(|entry| is_visible(&entry.unwrap()))
                {
                    let what = format!("a failed export has left files: {failure}");
                    return Invariant::RightOrRefused.violated(what);
                }
                if asked.is_none() && known_drop.is_some() {
                    let what = format!("the archive has the drop at {known_drop:?}: {failure}");
                    return Invariant::NoFalseAlarm.violated(what);
                }
                if asked.and_then(|at| table.rows_at(at)).is_none() {
                    return require_cause(failure).map(|()| Reply::Refused);
                }
            }
        }

        if let (Ok(answer), Some(catalog)) = (&answer, catalog) {
            Box::pin(self.check_listings(&catalog)).await?;
            Box::pin(self.check_ddl_verdict(answer.at)).await?;
        }

        // What remains to be judged is the time, and whether a warning or a refusal has a cause.
        Ok(match self.judge(&question, answer)? {
            Ok(Quality::Exact) => Reply::Complete,
            Ok(_) => Reply::Warned,
            Err(_) => Reply::Refused,
        })
    }

    /// The last drop, if an intact archive has it and the time before it.
    fn readable_drop(&self) -> Option<Ts> {
        let (oracle, faults) = (&self.model.oracle, self.faults(&self.storage));
        let is_intact = !self.was_harmed && faults.is_empty() && oracle.bypasses.is_empty();
        self.model.table.last_drop().filter(|dropped| {
            let is_readable = |at| oracle.worst(KEYS, at, &faults) < Quality::Refused;
            is_intact && is_readable(dropped.prev()) && is_readable(*dropped)
        })
    }

    /// Only the next run avoids a snapshot that turns out to be damaged.
    async fn export_as_advised(
        &self,
        at: Option<Ts>,
        request: &Request,
    ) -> Result<(Answer, Catalog), Failure> {
        for _ in &self.model.oracle.bases {
            match Box::pin(self.export_once(at, request)).await {
                Err(failure) if failure.action.contains("snapshot is skipped from now on") => {}
                answer => return answer,
            }
        }
        Box::pin(self.export_once(at, request)).await
    }

    async fn export_once(
        &self,
        at: Option<Ts>,
        request: &Request,
    ) -> Result<(Answer, Catalog), Failure> {
        let options = self.table_options();
        let (when, since) = match at {
            Some(at) => (When::at(at), Since::End),
            None => (When::default(), Since::Earliest),
        };
        let source = LogSource::at(self.timeline(self.shared()).await?, when);
        let catalog = Box::pin(Catalog::read(source.into(), since, &options)).await?;
        let selected = Box::pin(catalog.select(&table_name())).await?;
        let exported = Box::pin(export::run(&catalog, &selected, request, Arc::default())).await?;
        let answer = Answer {
            at: selected.at,
            // The caller compares the files.
            data: Data::Pairs(state_of(&self.model, KEYS, selected.at)),
            warnings: [catalog.warnings(), &exported.warnings[..]].concat(),
            is_inexact: reports_loss(exported.doubt.as_ref()),
            is_success: exported.doubt.is_none(),
        };
        Ok((answer, catalog))
    }
}

fn is_visible(entry: &fs::DirEntry) -> bool {
    !entry.file_name().to_string_lossy().starts_with('.')
}

/// `None` unless the export is complete, and has each row once and in order.
fn rows_in(dir: &Path, format: Format) -> Option<Rows> {
    let schema = fs::read_to_string(dir.join("shop.orders-schema.sql")).ok()?;
    if !schema.contains("CREATE TABLE `orders`") || !dir.join("metadata").exists() {
        return None;
    }

    let path = |number| dir.join(format!("shop.orders.{number:09}.{}", format.as_str()));
    let mut rows = Rows::new();
    for text in (0..u32::MAX).map_while(|number| fs::read_to_string(path(number)).ok()) {
        let is_row = |line: &&str| match format {
            Format::Sql => line.starts_with('('),
            Format::Csv | Format::Rfc4180 => *line != r#""id","note""#,
        };
        for line in text.lines().filter(is_row) {
            let (id, note) = line.trim_matches(['(', ')', ',', ';']).split_once(',')?;
            let id: i64 = id.parse().ok()?;
            if rows.keys().any(|earlier| *earlier >= id) {
                return None;
            }
            rows.insert(id, note.trim_matches(['\'', '"']).to_owned());
        }
    }
    Some(rows)
}
