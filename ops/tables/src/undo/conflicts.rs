//! The rows that an undo leaves wrong: for the user, and in a file beside the SQL with one JSON document per line.

use std::path::{Path, PathBuf};

use pitr_failure::Failure;
use pitr_format::Ts;
use serde_json::Value as Json;

use super::edit::Edit;
use super::journal::Journal;
use super::output_file::OutputFile;
use crate::Name;
use crate::changes::ShownRow;

const START: &str = r#"{"conflict_in":"#;

/// A row that is not restored, because of a later change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// Its table.
    pub name: Name,
    /// Its primary key. Without one, its `_tidb_rowid` and all its columns.
    pub row: ShownRow,
    /// The commit of a later change of it, or of a row on which it depends.
    pub changed: Ts,
}

/// The file with the conflicts of the SQL at `sql`.
pub fn path_beside(sql: &Path) -> PathBuf {
    sql.with_added_extension("conflicts.jsonl")
}

pub(super) fn create(sql: &Path, is_private: bool) -> Result<OutputFile, Failure> {
    OutputFile::create(&path_beside(sql), START, is_private)
}

/// Writes the file, or removes an earlier one if there are no conflicts.
pub(super) fn write(journal: &Journal, mut file: OutputFile) -> Result<(), Failure> {
    let mut is_empty = true;
    for found in journal.conflicts() {
        let (edit, changed) = found?;
        let conflict = describe(journal, &edit, changed)?;
        let definition = &journal.target(&edit.key)?.definition;
        let [old, wrong, present] = [edit.old(), edit.wrong(), edit.present()].map(|stored| {
            let Some(row) = definition.decode_optional(&edit.key, stored)? else {
                return Ok("null".to_owned());
            };
            let shown = definition.show(&edit.key, &row, 0..row.len());
            shown.map(|row| object(&row))
        });
        file.write(&format!(
            "{START}{},\"row\":{},\"changed\":\"{changed}\",\"old\":{},\"wrong\":{},\"present\":{}}}\n",
            Json::from(conflict.name.to_string()),
            object(&conflict.row),
            old?,
            wrong?,
            present?
        ))?;
        is_empty = false;
    }
    if is_empty {
        file.discard()
    } else {
        file.publish()
    }
}

pub(super) fn report(
    journal: &Journal,
    mut report: impl FnMut(Conflict) -> Result<(), Failure>,
) -> Result<(), Failure> {
    journal.conflicts().try_for_each(|found| {
        let (edit, changed) = found?;
        report(describe(journal, &edit, changed)?)
    })
}

fn describe(journal: &Journal, edit: &Edit, changed: Ts) -> Result<Conflict, Failure> {
    let definition = &journal.target(&edit.key)?.definition;
    let versions = edit.steps.iter().flat_map(|it| [&it.after, &it.before]);
    let stored = versions.flatten().next().map_or(&[][..], Vec::as_slice);
    let row = definition.decode(&edit.key, stored)?;
    let positions = match definition.decoder.primary_key() {
        [] => (0..row.len()).collect(),
        key => key.to_vec(),
    };
    Ok(Conflict {
        name: definition.table.name(),
        row: definition.show(&edit.key, &row, positions)?,
        changed,
    })
}

/// Keeps the order of the columns.
fn object(row: &ShownRow) -> String {
    let member = |(name, value): &(String, Option<String>)| {
        format!(
            "{}:{}",
            Json::from(name.as_str()),
            Json::from(value.as_deref())
        )
    };
    format!(
        "{{{}}}",
        row.iter().map(member).collect::<Vec<_>>().join(",")
    )
}
