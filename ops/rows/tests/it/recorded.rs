//! What a real TiDB stored, and what it answered. `tests/interop/tidb/record.py` renews the files.

use std::fs;
use std::path::Path;

use pitr_rows::catalog::{Column, Counters, Database, Table};
use pitr_rows::create;
use pitr_rows::keys::split_row_key;
use pitr_rows::row::Decoder;
use pitr_rows::value::Value;
use serde::Deserialize;

/// The catalog is JSON, so it has lost the bytes of a default that is not UTF-8.
const LOST_DEFAULT: &str = "defaults.not_utf8: filled";

#[derive(Deserialize)]
struct Case {
    label: String,
    database: serde_json::Value,
    create_database: String,
    table: serde_json::Value,
    create: Text,
    /// Keys and values, in hexadecimal.
    pairs: Vec<(String, String)>,
    columns: Vec<String>,
    /// As `SELECT` returned them, with each `FLOAT` cast to `DOUBLE`.
    rows: Vec<Vec<Option<Text>>>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Text {
    Utf8(String),
    Other { hex: String },
}

impl Text {
    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Utf8(text) => text.as_bytes().to_vec(),
            Self::Other { hex } => hex::decode(hex).unwrap(),
        }
    }
}

impl Case {
    fn table(&self) -> Table {
        Table::parse(self.table.to_string().as_bytes()).unwrap()
    }
}

fn cases() -> Vec<Case> {
    let folder = Path::new("tests/recorded");
    let mut cases = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        for line in fs::read_to_string(entry.unwrap().path()).unwrap().lines() {
            cases.push(serde_json::from_str::<Case>(line).unwrap());
        }
    }
    assert!(cases.len() > 200);
    cases
}

fn assert_all(check: impl Fn(&Case) -> Result<(), String>) {
    let problems: Vec<_> = cases()
        .iter()
        .filter_map(|case| Some(format!("{}: {}", case.label, check(case).err()?)))
        .collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

fn shown(bytes: Option<Vec<u8>>) -> String {
    bytes.map_or("NULL".into(), |it| format!("'{}'", it.escape_ascii()))
}

fn compare(expected: &[String], found: &[String]) -> Result<(), String> {
    if expected == found {
        return Ok(());
    }
    let missing = expected.iter().find(|line| !found.contains(line));
    let extra = found.iter().find(|line| !expected.contains(line));
    Err(format!("TiDB has {missing:?}, and we have {extra:?}"))
}

fn check_rows(case: &Case) -> Result<(), String> {
    let table = case.table();
    if !table.has_rows() {
        return Ok(());
    }
    let visible = table.visible_columns();
    let names: Vec<String> = visible.iter().map(|it| it.name.as_str().into()).collect();
    compare(&case.columns, &names)?;

    let mut expected = Vec::new();
    for row in &case.rows {
        let values: Vec<_> = (row.iter().zip(&visible))
            .filter(|(_, column)| !column.is_virtual())
            .map(|(value, _)| shown(value.as_ref().map(Text::bytes)))
            .collect();
        expected.push(values.join(", "));
    }
    let decoder = Decoder::new(&table).map_err(|error| error.to_string())?;
    let mut found = Vec::new();
    for (key, value) in &case.pairs {
        let (key, value) = (hex::decode(key).unwrap(), hex::decode(value).unwrap());
        let (physical_id, _) = split_row_key(&key).unwrap();
        if !table.physical_ids().contains(&physical_id) {
            continue;
        }
        let row = decoder.decode(&key, &value).map_err(|it| it.to_string())?;
        let values: Vec<_> = row
            .iter()
            .map(|value| match value {
                Value::Float(float) => shown(Value::Double(f64::from(*float)).text()),
                _ => shown(value.text()),
            })
            .collect();
        found.push(values.join(", "));
    }
    expected.sort();
    found.sort();
    compare(&expected, &found)
}

/// The lines of a statement, without the counters of a server's cache. The escaping of backslashes and `TTL_ENABLE` differ on purpose.
fn lines(statement: &str) -> Vec<String> {
    let is_counter = |word: &str| word.starts_with("AUTO_INCREMENT=");
    // TiDB refuses two defaults as it shows them: a string without its quotes, and one that is too long for its column.
    let mut text = statement
        .replace("DEFAULT 'CURRENT_TIMESTAMP'", "DEFAULT CURRENT_TIMESTAMP")
        .replace(
            "varbinary(4) DEFAULT '\u{fffd}\u{fffd}'",
            "varbinary(4) DEFAULT x'efbfbdef'",
        )
        .replace(
            "(nextval(`features`.`numbers`))",
            "nextval(`features`.`numbers`)",
        )
        .replace('\\', "")
        .replace("TTL_ENABLE='ON'", "TTL_ENABLE='OFF'");
    if let Some(start) = text.find(" /*T![auto_rand_base]") {
        let length = text[start..].find("*/").unwrap() + 2;
        text.replace_range(start..start + length, "");
    }
    // TiDB shows this clause during a repartitioning. It is not valid SQL.
    text.lines()
        .take_while(|line| !line.starts_with("PARTITION BY NONE"))
        .map(|line| {
            let words: Vec<_> = line.split(' ').filter(|word| !is_counter(word)).collect();
            words.join(" ")
        })
        .collect()
}

fn check_statements(case: &Case) -> Result<(), String> {
    let database = Database::parse(case.database.to_string().as_bytes()).unwrap();
    let found = create::database(&database, false).map_err(|error| error.to_string())?;
    compare(&lines(&case.create_database), &lines(&found))?;
    let found = create::table(database.name.as_str(), &case.table(), &Counters::default())
        .map_err(|error| error.to_string())?;
    let expected = case.create.bytes();
    compare(&lines(&String::from_utf8_lossy(&expected)), &lines(&found))
}

#[test]
fn rows_equal_those_of_select() {
    assert_all(check_rows);
}

#[test]
fn statements_equal_those_of_show_create() {
    assert_all(check_statements);
}

#[test]
fn only_a_lost_default_is_reported() {
    for case in cases() {
        let is_lossy = case.table().columns.iter().any(Column::has_lossy_default);
        assert_eq!(is_lossy, case.label == LOST_DEFAULT, "{}", case.label);
    }
}

#[test]
fn only_drop_partition_hides_a_partition_that_is_still_written() {
    let mut hiding = cases();
    hiding.retain(|case| case.table().physical_ids() != case.table().writable_ids());
    assert!(!hiding.is_empty());
    for Case { label, .. } in hiding {
        assert!(label.contains("DROP PARTITION p0, after 1 of"), "{label}");
    }
}

#[test]
fn the_recording_has_every_row_format() {
    let cases = cases();
    // Format 1; then format 2: plain, large, with a checksum, and both.
    for start in ["08", "8000", "8001", "8002", "8003"] {
        let mut pairs = cases.iter().flat_map(|case| &case.pairs);
        assert!(pairs.any(|(_, value)| value.starts_with(start)), "{start}");
    }
}
