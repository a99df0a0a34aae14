//! Selects some partitions of a table, just before they were last dropped, truncated or exchanged.

use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_notation::time;

use super::Catalog;
use crate::{Name, Selected, TableVersion};

impl Catalog {
    /// Like [`Catalog::select`]. If the partitions were lost at different times, the earliest one counts. The table in the result has all
    /// its partitions.
    pub async fn select_partitions(
        &self,
        name: &Name,
        names: &[String],
    ) -> Result<Selected, Failure> {
        let mut selected = self.newest(name).await?;
        let Some(table) = selected.tables.first().filter(|_| name.table.is_some()) else {
            let what = format!("{name} is a database, and has no partitions");
            return Err(
                Failure::new(Code::BadArguments, what).action("specify a table as DB.TABLE")
            );
        };
        let versions = self.versions(table).await?;

        let mut last: Option<&TableVersion> = None;
        for partition in names {
            let Some(found) = last_version_with(&versions, partition) else {
                return Err(self.no_partition(name, partition));
            };
            last = last.filter(|it| it.to < found.to).or(Some(found));
        }
        let Some(last) = last else {
            return Ok(selected);
        };
        if let Some(missing) = names.iter().find(|it| id_in(last, it).is_none()) {
            let what = format!(
                "{name} had no partition {missing:?} at {}, when it lost another of them",
                time::line(last.to)
            );
            return Err(Failure::new(Code::TableNotFound, what).action("export them one at a time"));
        }

        if last.to < selected.at {
            selected.note = Some(format!(
                "{name} is read at {}, just before a partition was dropped, truncated or replaced",
                time::line(last.to)
            ));
        }
        // A partition that is being dropped is hidden, although servers with the previous schema still commit to it.
        let mut table = last.table.clone();
        if let Some(partitioning) = &mut Arc::make_mut(&mut table.info).partition {
            partitioning.dropping_definitions.clear();
        }
        (selected.at, selected.database) = (last.to, table.database.clone());
        selected.tables = vec![table];
        Ok(selected)
    }

    fn no_partition(&self, name: &Name, partition: &str) -> Failure {
        let [from, to] = self.period.map(time::line);
        let when = if from == to {
            format!("at {to}")
        } else {
            format!("between {from} and {to}")
        };
        let what = format!("{name} has no partition {partition:?} {when}");
        Failure::new(Code::TableNotFound, what)
    }
}

fn id_in(version: &TableVersion, name: &str) -> Option<i64> {
    let mut partitions = version.table.info.partitions().iter();
    Some(partitions.find(|it| it.name.matches(name))?.id)
}

/// The last version after which a partition has lost its rows, or else the last one that has it.
fn last_version_with<'a>(versions: &'a [TableVersion], name: &str) -> Option<&'a TableVersion> {
    let mut pairs = versions.iter().zip(versions.iter().skip(1));
    let loss = pairs.rfind(|(earlier, later)| {
        id_in(earlier, name).is_some_and(|id| id_in(later, name) != Some(id))
    });
    let present = versions.last().filter(|it| id_in(it, name).is_some());
    loss.map(|(earlier, _)| earlier).or(present)
}
