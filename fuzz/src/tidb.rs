//! Targets for TiDB's records and rows.

use std::sync::LazyLock;

use pitr_rows::catalog::{Counters, Database, Table};
use pitr_rows::job::Job;
use pitr_rows::keys::{MetaKey, int_handle, row_key};
use pitr_rows::primary_key::PrimaryKey;
use pitr_rows::row::Decoder;
use pitr_rows::{create, csv, sql};

/// Tables with a column of each type: one with a row id, and one with a handle of columns.
static DECODERS: LazyLock<Vec<Decoder>> = LazyLock::new(|| {
    let records: [&[u8]; 2] = [
        include_bytes!("../corpus/tidb_record/table-with-row-id"),
        include_bytes!("../corpus/tidb_record/table-clustered"),
    ];
    let decoder = |record| Decoder::new(&Table::parse(record).ok()?).ok();
    records.into_iter().filter_map(decoder).collect()
});

/// The length of a key in one byte, the key, and the value of a row.
pub fn row(data: &[u8]) {
    let Some((key, value)) = data
        .split_first()
        .and_then(|(len, rest)| rest.split_at_checked(usize::from(*len)))
    else {
        return;
    };
    if let Some(parsed) = MetaKey::parse(key) {
        assert_eq!(MetaKey::parse(&parsed.encode()), Some(parsed));
    }
    assert_eq!(DECODERS.len(), 2);
    for decoder in DECODERS.iter() {
        write_row(decoder, key, value);
    }
}

/// The JSON of a database, a table or a DDL job.
pub fn record(data: &[u8]) {
    if let Ok(database) = Database::parse(data) {
        let _ = create::database(&database, false);
    }
    if let Ok(job) = Job::parse(data) {
        let _ = job.ingested_indexes();
    }
    let Ok(table) = Table::parse(data) else {
        return;
    };
    let counters = Counters::of_backup(&table);
    let _ = create::table("d", &table, &counters);
    let _ = create::sequence_value(&table, &counters);
    if let Ok(decoder) = Decoder::new(&table) {
        // An empty row has all the defaults.
        write_row(&decoder, &row_key(table.id, &int_handle(1)), &[0]);
        let _ = PrimaryKey::parse(
            &table,
            &vec![&table.comment; decoder.primary_key().len().max(1)],
        );
    }
}

fn write_row(decoder: &Decoder, key: &[u8], value: &[u8]) {
    let Ok(row) = decoder.decode(key, value) else {
        return;
    };
    assert_eq!(row.len(), decoder.columns().len());
    let mut out = Vec::new();
    for value in row {
        sql::write_literal(&value, &mut out);
        csv::Dialect::Dumpling.write_field(&value, &mut out);
        csv::Dialect::Rfc4180.write_field(&value, &mut out);
        assert!(!sql::portable_literal(&value).contains(|c: char| c == '\\' || c.is_control()));
        assert_eq!(value.clone().into_owned(), value);
    }
    assert!(!out.contains(&b'\n'));
}
