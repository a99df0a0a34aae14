//! Records and rows in TiDB's formats.

use pitr_rows::Result;
use pitr_rows::catalog::Table;
use pitr_rows::keys::{int_handle, row_key};
use pitr_rows::row::Decoder;
use pitr_rows::value::Value;
use serde_json::{Value as Json, json};

pub const TABLE_ID: i64 = 7;

pub fn name(name: &str) -> Json {
    json!({"O": name, "L": name.to_lowercase()})
}

/// `base`, with the fields of `more` added at any depth.
pub fn with(mut base: Json, more: Json) -> Json {
    match more {
        Json::Object(fields) if base.is_object() => {
            for (field, value) in fields {
                base[&field] = with(base[&field].take(), value);
            }
            base
        }
        other => other,
    }
}

/// A column without an id: [`table`] numbers them from 1.
pub fn column(code: u8, length: i64, decimals: i64) -> Json {
    json!({"state": 5, "version": 2, "type": {"Tp": code, "Flen": length, "Decimal": decimals, "Charset": "binary", "Collate": "binary", "Elems": null}})
}

pub fn flagged(column: Json, flags: u64) -> Json {
    with(column, json!({"type": {"Flag": flags}}))
}

pub fn int() -> Json {
    column(8, 20, 0)
}

pub fn string(code: u8, collation: &str) -> Json {
    let charset = collation.split('_').next();
    with(
        column(code, 20, 0),
        json!({"type": {"Charset": charset, "Collate": collation}}),
    )
}

pub fn members(code: u8, members: &[&str]) -> Json {
    with(
        string(code, "utf8mb4_bin"),
        json!({"type": {"Elems": members}}),
    )
}

pub fn table(columns: &[Json], more: Json) -> Table {
    let numbered = |(at, column): (usize, &Json)| {
        let id = at + 1;
        with(
            json!({"id": id, "offset": at, "name": name(&format!("c{id}"))}),
            column.clone(),
        )
    };
    let columns: Vec<_> = columns.iter().enumerate().map(numbered).collect();
    let base = json!({"id": TABLE_ID, "name": name("t"), "state": 5, "version": 5, "cols": columns, "index_info": null,
        "charset": "utf8mb4", "collate": "utf8mb4_bin"});
    Table::parse(with(base, more).to_string().as_bytes()).unwrap()
}

/// An index of the columns at these offsets, each with the length of its prefix.
pub fn index(id: i64, index_name: &str, parts: &[(i64, i64)]) -> Json {
    let part = |(offset, length): &(i64, i64)| json!({"name": name(&format!("c{}", offset + 1)), "offset": offset, "length": length});
    json!({"id": id, "idx_name": name(index_name), "state": 5, "index_type": 1, "idx_cols": parts.iter().map(part).collect::<Vec<_>>()})
}

pub fn primary(parts: &[(i64, i64)], is_clustered: bool) -> Json {
    let index = with(
        index(1, "PRIMARY", parts),
        json!({"is_primary": true, "is_unique": true}),
    );
    json!({"is_common_handle": is_clustered, "common_handle_version": 1, "index_info": [index]})
}

pub fn bytes(digits: &str) -> Vec<u8> {
    hex::decode(digits.replace(' ', "")).unwrap()
}

pub fn key(row_id: i64) -> Vec<u8> {
    row_key(TABLE_ID, &int_handle(row_id))
}

/// A row of format 2. The ids must be sorted.
pub fn format_2(fields: &[(u32, Option<Vec<u8>>)], is_large: bool) -> Vec<u8> {
    let (values, nulls): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, value)| value.is_some());
    let (id_width, end_width) = if is_large { (4, 4) } else { (1, 2) };
    let mut row = vec![0x80, is_large.into()];
    row.extend((values.len() as u16).to_le_bytes());
    row.extend((nulls.len() as u16).to_le_bytes());
    for (id, _) in values.iter().chain(&nulls) {
        row.extend(&id.to_le_bytes()[..id_width]);
    }
    let mut data: Vec<u8> = Vec::new();
    for (_, value) in values {
        data.extend(value.iter().flatten());
        row.extend(&(data.len() as u32).to_le_bytes()[..end_width]);
    }
    [row, data].concat()
}

pub fn shown(value: &Value<'_>) -> String {
    value
        .text()
        .map_or("NULL".into(), |text| String::from_utf8_lossy(&text).into())
}

pub fn select(table: &Table, key: &[u8], row: &[u8]) -> Result<Vec<String>> {
    Ok(Decoder::new(table)?
        .decode(key, row)?
        .iter()
        .map(shown)
        .collect())
}

/// The value of one field of format 2.
pub fn field(column: Json, field: &[u8]) -> Result<Value<'static>> {
    let decoder = Decoder::new(&table(&[column], json!({})))?;
    let (key, row) = (key(1), format_2(&[(1, Some(field.to_vec()))], true));
    let value = decoder.decode(&key, &row)?.remove(0);
    Ok(value.into_owned())
}
