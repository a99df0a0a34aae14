//! Seeded random values, rows and definitions.

use pitr_rows::catalog::{Counters, Table};
use pitr_rows::primary_key::{Lookup, PrimaryKey};
use pitr_rows::row::Decoder;
use pitr_rows::value::Value;
use pitr_rows::{create, csv, sql};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};

use crate::support::*;

fn varint(value: i64) -> Vec<u8> {
    let mut rest = (value << 1 ^ value >> 63) as u64;
    let mut out = Vec::new();
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
    out
}

fn digits(random: &mut StdRng, count: i64) -> String {
    (0..count)
        .map(|_| char::from(*b"0019".choose(random).unwrap()))
        .collect()
}

#[test]
fn both_formats_return_what_was_stored() {
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..300 {
        let (mut columns, mut expected, mut fields, mut old) = (vec![], vec![], vec![], vec![]);
        for id in 1..random.random_range(2..20) {
            let number = random.random::<i64>() >> random.random_range(0..64);
            let text = number.to_string().repeat(random.random_range(0..9));
            let width = [1, 2, 4]
                .into_iter()
                .find(|width| matches!(number >> (8 * width - 1), 0 | -1));
            let (column, value, field, datum) = match random.random_range(0..4) {
                0 => (
                    int(),
                    Value::Int(number),
                    Some(number.to_le_bytes()[..width.unwrap_or(8)].to_vec()),
                    [vec![8], varint(number)].concat(),
                ),
                1 => {
                    let datum = [&[2][..], &varint(text.len() as i64), text.as_bytes()].concat();
                    (
                        string(252, "utf8mb4_bin"),
                        Value::Text(text.clone().into_bytes().into()),
                        Some(text.into_bytes()),
                        datum,
                    )
                }
                2 => (
                    with(int(), json!({"origin_default": "1"})),
                    Value::Null,
                    None,
                    vec![0],
                ),
                _ => {
                    columns.push(with(int(), json!({"origin_default": number.to_string()})));
                    expected.push(Value::Int(number));
                    continue;
                }
            };
            columns.push(column);
            expected.push(value);
            fields.push((id, field));
            old.extend([vec![8], varint(id.into()), datum].concat());
        }
        old.resize(old.len().max(1), 0);
        let decoder = Decoder::new(&table(&columns, json!({}))).unwrap();
        for row in [old, format_2(&fields, false), format_2(&fields, true)] {
            assert_eq!(decoder.decode(&key(1), &row).unwrap(), expected);
        }
    }
}

#[test]
fn a_typed_key_decodes_to_its_text() {
    let mut random = StdRng::seed_from_u64(2);
    for _ in 0..1000 {
        let (integer, scale) = (random.random_range(0..35), random.random_range(1..=30));
        let whole = digits(&mut random, integer);
        let whole = Some(whole.trim_start_matches('0')).filter(|whole| !whole.is_empty());
        let sign = *["", "-"].choose(&mut random).unwrap();
        let [year, hours, part] = [9999, 838, 12].map(|max| random.random_range(0..=max));
        let texts = [
            format!(
                "{sign}{}.{}1",
                whole.unwrap_or("0"),
                digits(&mut random, scale - 1)
            ),
            format!(
                "{year:04}-{part:02}-31 23:{part:02}:59.{}",
                digits(&mut random, 4)
            ),
            format!("{sign}{hours:02}:{part:02}:01.{}", digits(&mut random, 6)),
            digits(&mut random, part),
        ];
        let columns = [
            column(246, integer + scale, scale),
            column(12, 24, 4),
            column(11, 17, 6),
            string(254, "utf8mb4_bin"),
        ];
        let count = random.random_range(1..=columns.len());
        let parts: Vec<_> = (0..count as i64).map(|offset| (offset, -1)).collect();
        let table = table(&columns[..count], primary(&parts, true));
        let typed = PrimaryKey::parse(&table, &texts[..count]).unwrap();
        let Lookup::Keys(keys) = typed.lookup() else {
            panic!("{typed:?}")
        };
        assert_eq!(select(&table, &keys[0], &[0]).unwrap(), texts[..count]);
    }
}

#[test]
fn the_literal_of_a_float_reads_back_as_the_same_number() {
    let mut random = StdRng::seed_from_u64(3);
    let read = |value| sql::portable_literal(&value).parse::<f64>().unwrap();
    for _ in 0..20_000 {
        let (double, float) = (
            f64::from_bits(random.random()),
            f32::from_bits(random.random()),
        );
        if double.is_finite() && float.is_finite() {
            assert_eq!(read(Value::Double(double)), double);
            assert_eq!(read(Value::Float(float)) as f32, float);
        }
    }
}

fn random_column(random: &mut StdRng) -> Json {
    let codes = [
        1, 3, 4, 5, 7, 8, 10, 11, 12, 13, 15, 16, 225, 245, 246, 247, 248, 252, 254,
    ];
    let mut size = || {
        *[-1, 0, 0, 1, 3, 6, 6, 30, 64, 65, 255, i64::MAX, i64::MIN]
            .choose(random)
            .unwrap()
    };
    let (length, decimals) = (size(), size());
    let nines = "9".repeat(65);
    let texts = [
        "",
        "0",
        "-.5",
        "9e9999",
        "1e-9999",
        "é ",
        "a,b",
        "null",
        "2020-01-02 03:04:05.678",
        "-838:59:59",
        "0xff",
        &nines,
    ];
    let default = texts.choose(random);
    let charset = *["binary", "utf8mb4"].choose(random).unwrap();
    let more = json!({"origin_default": default, "default": default, "type": {"Flag": random.random::<u16>(), "Charset": charset, "Elems": ["a", "b"]}});
    with(
        column(*codes.choose(random).unwrap(), length, decimals),
        more,
    )
}

/// Returns whether the row was accepted.
fn use_everything(table: &Table, row: &[u8]) -> bool {
    let _ = create::table("d", table, &Counters::default());
    let _ = PrimaryKey::parse(table, &[table.columns[0].default.as_str().unwrap()]);
    let (key, Ok(decoder)) = (key(1), Decoder::new(table)) else {
        return false;
    };
    let mut out = Vec::new();
    let write = |_, value: Value<'_>| {
        sql::write_literal(&value, &mut out);
        csv::Dialect::Dumpling.write_field(&value, &mut out);
        assert!(!sql::portable_literal(&value).contains(['\\', '\n', '\0']));
        assert_eq!(value.clone().into_owned(), value);
    };
    decoder.for_each(&key, row, write).is_ok()
}

#[test]
fn no_definition_and_no_row_causes_a_panic() {
    let mut random = StdRng::seed_from_u64(4);
    let mut accepted = 0;
    for _ in 0..5000 {
        let more = if random.random_ratio(1, 4) {
            primary(&[(0, -1)], true)
        } else {
            json!({})
        };
        let table = table(&[random_column(&mut random)], more);
        let len = *[0, 1, 2, 4, 8, 9, 13, 40].choose(&mut random).unwrap();
        let mut byte = || random.random::<u8>() >> random.random_range(0..8);
        let field: Vec<u8> = (0..len).map(|_| byte()).collect();
        for row in [
            vec![0],
            [&[8, 2], &field[..]].concat(),
            [&[0x80], &field[..]].concat(),
            format_2(&[(1, Some(field))], false),
        ] {
            accepted += usize::from(use_everything(&table, &row));
        }
    }
    assert!(accepted > 1000, "{accepted}");
}
