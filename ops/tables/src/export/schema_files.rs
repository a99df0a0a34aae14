//! The text of the schema files, and the statements with which every SQL file begins.

use std::collections::BTreeSet;

use pitr_failure::Failure;
use pitr_rows::catalog::{Counters, Database, Name};
use pitr_rows::create;
use pitr_rows::sql::{SESSION, identifier};

use super::data_file::refusal;
use crate::Table;
use crate::zone::Timestamps;

pub(super) const DATABASE: &str = "-schema-create.sql";
const TABLE: &str = "-schema.sql";
const VIEW: &str = "-schema-view.sql";
pub(super) const SEQUENCE: &str = "-schema-sequence.sql";

/// A table may take its defaults from a sequence, and a view replaces its placeholder.
pub(super) const LOAD_ORDER: [&str; 3] = [SEQUENCE, TABLE, VIEW];

/// Prepares the session of a loader. Lightning parses only `INSERT` statements in a data file, and skips comments.
pub(super) fn session() -> String {
    // A child table may be loaded before its parent. No file ends with `COMMIT`.
    format!("/*!40014 SET FOREIGN_KEY_CHECKS=0*/;\n/*!40101 SET AUTOCOMMIT=1*/;\n{SESSION}")
}

/// The same for rows with these timestamps.
pub(super) fn session_in(timestamps: &Timestamps) -> String {
    match timestamps {
        Timestamps::Utc => session(),
        _ => format!(
            "{}/*!40103 SET TIME_ZONE={}*/;\n",
            session(),
            timestamps.session_zone()
        ),
    }
}

/// The same for a definition. No file defines its placement policies, so it goes without placement where one is missing.
fn session_for<'a>(policies: impl IntoIterator<Item = &'a Name>) -> String {
    // Hexadecimal digits cannot end the comment.
    let literal = |name: &Name| format!("x'{}'", hex::encode(&name.lower));
    let names: BTreeSet<_> = policies.into_iter().map(literal).collect();
    if names.is_empty() {
        return session();
    }
    format!(
        "{}/*T![placement] SET @@tidb_placement_mode = IF((SELECT COUNT(1) FROM information_schema.placement_policies \
         WHERE CONVERT(LOWER(policy_name) USING binary) IN ({})) = {}, @@GLOBAL.tidb_placement_mode, 'IGNORE')*/;\n",
        session(),
        Vec::from_iter(names.iter().map(String::as_str)).join(", "),
        names.len()
    )
}

/// The database usually still exists when one of its tables is loaded again.
pub(super) fn of_database(database: &Database) -> Result<String, Failure> {
    let statement = create::database(database, true)
        .map_err(|error| refusal(&error, identifier(database.name.as_str())))?;
    let session = session_for(database.placement.iter().map(|policy| &policy.name));
    Ok(format!("{session}{statement};\n"))
}

/// Returns the suffix and the text of each file.
pub(super) fn of_table(
    table: &Table,
    counters: &Counters,
) -> Result<Vec<(&'static str, String)>, Failure> {
    let (info, session) = (&table.info, session_for(table.info.policies()));
    let statement = create::table(table.database.name.as_str(), info, counters)
        .map_err(|error| refusal(&error, table.name().to_string()))?;

    if info.sequence.is_some() {
        let value = create::sequence_value(info, counters)
            .map(|value| format!("{value};\n"))
            .unwrap_or_default();
        return Ok(vec![(SEQUENCE, format!("{session}{statement};\n{value}"))]);
    }
    if info.view.is_none() {
        return Ok(vec![(TABLE, format!("{session}{statement};\n"))]);
    }

    // As in Dumpling, a table with the same columns comes first, so that views on views can be created in any order.
    let name = identifier(info.name.as_str());
    let columns: Vec<_> = (info.visible_columns().iter())
        .map(|column| format!("{} int", identifier(column.name.as_str())))
        .collect();
    let placeholder = format!(
        "{session}CREATE TABLE {name}(\n{}\n)ENGINE=MyISAM;\n",
        columns.join(",\n")
    );
    let view = format!("{session}DROP TABLE IF EXISTS {name};\n{statement};\n");
    Ok(vec![(TABLE, placeholder), (VIEW, view)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_statement_of_the_session_is_a_comment_that_lightning_skips() {
        let text = session();
        assert!(text.ends_with('\n'));
        for line in text.lines() {
            assert!(line.starts_with("/*") && line.ends_with("*/;"), "{line}");
        }
    }
}
