//! Row formats, handles and defaults.

use pitr_rows::Error;
use pitr_rows::keys::row_key;
use pitr_rows::primary_key::{Lookup, PrimaryKey};
use pitr_rows::row::Decoder;
use serde_json::json;

use crate::support::*;

#[test]
fn both_formats_of_a_published_row_have_the_same_values() {
    let table = table(&[int(), string(15, "utf8mb4_bin")], json!({}));
    let decoder = Decoder::new(&table).unwrap();
    let key = key(-3);
    let (new, old) = (
        bytes("80 00 0100 0000 02 0300 313233"),
        bytes("0804 0206313233"),
    );
    assert_eq!(decoder.decode(&key, &new), decoder.decode(&key, &old));
    assert_eq!(select(&table, &key, &new).unwrap(), ["NULL", "123"]);
    // Column 3 has been dropped.
    let full = bytes("0804 0206313233 0802 0802 0806 0206313233");
    assert_eq!(select(&table, &key, &full).unwrap(), ["1", "123"]);
    assert_eq!(select(&table, &key, &[0]).unwrap(), ["NULL", "NULL"]);
    assert_eq!(decoder.row_id(&key), Ok(Some(-3)));
}

#[test]
fn checksums_are_skipped_and_other_trailing_bytes_are_refused() {
    let table = table(&[int()], json!({}));
    let read = |row: &str| select(&table, &key(1), &bytes(row));
    assert_eq!(
        read("80 02 0100 0000 01 0100 ff 02 aabbccdd").unwrap(),
        ["-1"]
    );
    assert_eq!(
        read("80 02 0100 0000 01 0100 ff 08 aabbccdd aabbccdd").unwrap(),
        ["-1"]
    );
    for row in [
        "",
        "80 00 0100 0000 01 0100 ff 00",
        "80 00 0200 0000 0201 0100 0200 0506",
        "80 00 0100 0000 01 0300 010203",
        "0802 0802 0802 0804",
        "0802 020261",
    ] {
        assert!(matches!(read(row), Err(Error::Malformed(_))), "{row}");
    }
}

#[test]
fn what_is_unknown_is_refused_by_name() {
    let plain = table(&[int()], json!({}));
    let row = |row: &str| select(&plain, &key(1), &bytes(row)).unwrap_err();
    let definition = |column, more| Decoder::new(&table(&[column], more)).unwrap_err();
    for (error, named) in [
        (row("81 00"), "row format 129"),
        (row("80 04 0000 0000"), "flag byte 4"),
        (row("80 02 0000 0000 03 00000000"), "checksum version 3"),
        (row("0802 63"), "datum flag 99"),
        (
            field(column(245, -1, 0), &[18, 0]).unwrap_err(),
            "JSON type 18 in the value of column \"c1\"",
        ),
        (
            definition(column(255, 0, 0), json!({})),
            "type GEOMETRY of column \"c1\"",
        ),
        (definition(column(99, 0, 0), json!({})), "type 99"),
        (definition(column(12, 0, 9), json!({})), "precision 9"),
        (
            definition(string(15, "utf16_bin"), json!({})),
            "character set \"utf16\"",
        ),
        (definition(int(), json!({"version": 6})), "table version 6"),
        (
            definition(int(), json!({"softdelete_info": {}})),
            "soft deletion",
        ),
    ] {
        assert!(
            matches!(&error, Error::Unsupported(text) if text.contains(named)),
            "{error}"
        );
    }
}

#[test]
fn only_public_stored_columns_are_decoded_in_the_order_of_select() {
    let columns = [
        with(int(), json!({"offset": 5})),
        with(int(), json!({"state": 2})),
        with(column(255, 0, 0), json!({"hidden": true})),
        with(int(), json!({"generated_expr_string": "1"})),
        with(
            int(),
            json!({"generated_expr_string": "1", "generated_stored": true}),
        ),
    ];
    let fields: Vec<_> = (1..=5).map(|id| (id, Some(vec![id as u8]))).collect();
    let row = format_2(&fields, false);
    assert_eq!(
        select(&table(&columns, json!({})), &key(1), &row).unwrap(),
        ["5", "1"]
    );
}

#[test]
fn an_absent_column_has_its_original_default() {
    let origin =
        |column, default: &str| with(column, json!({"origin_default": default, "default": "9"}));
    for (column, expected) in [
        (origin(int(), "-7"), "-7"),
        (with(int(), json!({"origin_default": 1.5})), "2"),
        (with(int(), json!({"default": "9"})), "NULL"),
        (flagged(int(), 1), "0"),
        (origin(column(246, 5, 2), "1.005"), "1.01"),
        (origin(column(246, 5, 2), "1e2"), "100.00"),
        (origin(column(4, 12, -1), "0.1"), "0.1"),
        (origin(column(5, 5, 1), "1.26"), "1.3"),
        (origin(column(13, 4, 0), "0000"), "0000"),
        (origin(column(13, 4, 0), "69"), "2069"),
        (
            origin(column(7, 19, 3), "2020-01-02 03:04:05"),
            "2020-01-02 03:04:05.000",
        ),
        (origin(column(11, 10, 1), "-838:00:01.5"), "-838:00:01.5"),
        (origin(column(254, 3, 0), "a"), "a\0\0"),
        (origin(string(254, "utf8mb4_bin"), "é "), "é"),
        (origin(string(15, "utf8mb4_bin"), "é "), "é "),
        (origin(members(248, &["a", "b", "c"]), "c,a"), "a,c"),
        (flagged(members(247, &["x", "y"]), 1), "x"),
        (
            with(
                column(16, 16, 0),
                json!({"origin_default": "?", "origin_default_bit": "QQ=="}),
            ),
            "\0A",
        ),
        (origin(column(245, -1, 0), "null"), "null"),
    ] {
        let table = table(&[column], json!({}));
        assert_eq!(select(&table, &key(1), &[0]).unwrap(), [expected]);
        assert_eq!(
            select(&table, &key(1), &format_2(&[(1, None)], false)).unwrap(),
            ["NULL"]
        );
    }
}

#[test]
fn a_default_that_is_not_known_fails_only_the_rows_that_need_it() {
    for column in [
        with(column(10, 10, 0), json!({"origin_default": "CURRENT_DATE"})),
        with(
            column(7, 19, 0),
            json!({"origin_default": "2020-01-02 03:04:05", "version": 0}),
        ),
    ] {
        let table = table(&[column], json!({}));
        assert!(matches!(
            select(&table, &key(1), &[0]),
            Err(Error::Unsupported(_))
        ));
        assert!(select(&table, &key(1), &format_2(&[(1, Some(vec![0]))], false)).is_ok());
    }
}

#[test]
fn an_unsigned_handle_is_reinterpreted() {
    let table = table(&[flagged(int(), 1 | 2 | 32)], json!({"pk_is_handle": true}));
    let max = u64::MAX.to_string();
    assert_eq!(select(&table, &key(-1), &[0]).unwrap(), [max.as_str()]);
    assert_eq!(
        PrimaryKey::parse(&table, &[max]).unwrap().lookup(),
        &Lookup::Keys(vec![key(-1)])
    );
}

#[test]
fn a_handle_of_columns_is_decoded_and_encoded() {
    let columns = [
        string(254, "utf8mb4_bin"),
        int(),
        column(246, 4, 2),
        column(10, 10, 0),
    ];
    let table = table(
        &columns,
        primary(&[(1, -1), (0, -1), (2, -1), (3, -1)], true),
    );
    let handle = "03 7fffffffffffffff 01 6162636465666768 ff 6900000000000000 f8 06 0402 7ecd 04 19a5440000000000";
    let key = row_key(TABLE_ID, &bytes(handle));
    assert_eq!(
        select(&table, &key, &[0]).unwrap(),
        ["abcdefghi", "-1", "-1.50", "2020-01-02"]
    );
    let typed = PrimaryKey::parse(&table, &["-1", "abcdefghi", "-1.5", "2020-01-02"]).unwrap();
    assert_eq!(typed.lookup(), &Lookup::Keys(vec![key.clone()]));
    assert!(typed.matches(
        &key,
        &Decoder::new(&table).unwrap().decode(&key, &[0]).unwrap()
    ));
    assert!(select(&table, &[&key[..], &[0]].concat(), &[0]).is_err());
    for texts in [
        &["1"][..],
        &["x", "a", "1", "2020-01-02"],
        &["1", "a", "1.001", "2020-01-02"],
        &["1", "a", "100", "2020-01-02"],
    ] {
        assert!(
            matches!(
                PrimaryKey::parse(&table, texts),
                Err(Error::InvalidInput(_))
            ),
            "{texts:?}"
        );
    }
}

#[test]
fn restored_data_replaces_the_sort_key_and_a_prefix_is_never_the_value() {
    let key = row_key(TABLE_ID, &bytes("01 0041000000000000 f9"));
    let row = format_2(&[(1, Some(b"a ".to_vec()))], false);
    let whole = table(
        &[string(15, "utf8mb4_general_ci")],
        primary(&[(0, -1)], true),
    );
    assert_eq!(select(&whole, &key, &row).unwrap(), ["a "]);
    let decoder = Decoder::new(&whole).unwrap();
    let matches = |text| {
        PrimaryKey::parse(&whole, &[text])
            .unwrap()
            .matches(&key, &decoder.decode(&key, &row).unwrap())
    };
    assert!(matches("A") && !matches("b"));
    let prefix = table(&[string(254, "utf8mb4_bin")], primary(&[(0, 2)], true));
    assert!(matches!(
        select(&prefix, &key, &[0]),
        Err(Error::Malformed(_))
    ));
}

#[test]
fn a_lookup_says_why_it_needs_a_scan() {
    for (collation, length, is_clustered, expected) in [
        ("utf8mb4_general_ci", -1, true, "collation"),
        ("gbk_bin", -1, true, "collation"),
        ("utf8mb4_bin", 3, true, "prefix"),
        ("utf8mb4_bin", -1, false, "not clustered"),
    ] {
        let table = table(
            &[string(15, collation)],
            primary(&[(0, length)], is_clustered),
        );
        let key = PrimaryKey::parse(&table, &["a"]).unwrap();
        assert!(
            matches!(key.lookup(), Lookup::Scan { reason } if reason.contains(expected)),
            "{key:?}"
        );
    }
}

#[test]
fn a_row_id_is_looked_up_in_each_partition() {
    let partition = json!({"enable": true, "definitions": [{"id": 8}, {"id": 9}], "adding_definitions": [{"id": 10}]});
    let typed =
        PrimaryKey::parse(&table(&[int()], json!({"partition": partition})), &["5"]).unwrap();
    let keys = [8, 9].map(|id| row_key(id, &bytes("8000000000000005")));
    assert_eq!(typed.lookup(), &Lookup::Keys(keys.to_vec()));
    assert!(typed.matches(&keys[1], &[]) && !typed.matches(&key(6), &[]));
}
