//! The text of values, and their literals and fields.

use pitr_rows::value::Value;
use pitr_rows::{Error, csv, sql};

use crate::support::*;

fn written(write: fn(&Value<'_>, &mut Vec<u8>), value: &Value<'_>) -> String {
    let mut out = Vec::new();
    write(value, &mut out);
    String::from_utf8_lossy(&out).into()
}

#[test]
fn each_type_has_the_text_of_select() {
    for (column, stored, expected) in [
        (int(), "0080", "-32768"),
        (flagged(int(), 32 | 64), "0080", "32768"),
        (column(13, 4, 0), "00", "0000"),
        // The example of MySQL's manual.
        (
            column(246, 14, 4),
            "0e04 810dfb38d2 04d2",
            "1234567890.1234",
        ),
        (
            column(246, 14, 4),
            "0e04 7ef204c72d fb2d",
            "-1234567890.1234",
        ),
        (column(246, 4, 1), "0402 e35f", "100.0"),
        (column(246, 4, 1), "0402 7ffb", "0.0"),
        (column(246, 4, 3), "0402 8005", "0.050"),
        (
            column(12, 26, 2),
            "40e201053144a519",
            "2020-01-02 03:04:05.12",
        ),
        (column(7, 19, 0), "00", "0000-00-00 00:00:00"),
        (column(11, 10, 3), "009b32e2", "-00:00:00.500"),
        (members(247, &["a", "b"]), "02", "b"),
        (members(247, &["a", "b"]), "03", ""),
        (members(248, &["", "b", "c"]), "05", ",c"),
        (column(16, 17, 0), "41", "\0\0A"),
        (
            column(225, -1, 0),
            "02000000 0000c03f 95bfd633",
            "[1.5,0.0000001]",
        ),
    ] {
        assert_eq!(shown(&field(column, &bytes(stored)).unwrap()), expected);
    }
    for (column, stored) in [
        (members(248, &["a"]), "02"),
        (column(246, 2, 0), "0200 e4"),
        (column(5, 22, -1), "fff0000000000000"),
        (column(225, -1, 0), "ffffffff"),
    ] {
        assert!(
            matches!(field(column, &bytes(stored)), Err(Error::Malformed(_))),
            "{stored}"
        );
    }
}

#[test]
fn floats_have_an_exponent_only_when_very_large_or_small() {
    for (value, expected) in [
        (Value::Double(0.0), "0"),
        (Value::Double(-999_999_999_999_999.0), "-999999999999999"),
        (Value::Double(1e15), "1e15"),
        (Value::Double(1e-15), "0.000000000000001"),
        (Value::Double(1.25e-16), "1.25e-16"),
        (Value::Double(f64::MAX), "1.7976931348623157e308"),
        (Value::Float(1e10), "10000000000"),
        (Value::Float(f32::MAX), "3.40282e38"),
        // Exactly between two shortest texts.
        (Value::Float(2_097_152.0 + 0.25), "2097152.2"),
    ] {
        assert_eq!(shown(&value), expected);
    }
    assert_eq!(written(sql::write_literal, &Value::Float(1.5e20)), "1.5e20");
    assert_eq!(
        written(write_field, &Value::Float(f32::MAX)),
        "3.4028234663852886e38"
    );
}

#[test]
fn an_element_of_a_vector_has_more_digits_only_if_tidb_refuses_its_own_text() {
    let value = field(column(225, -1, 0), &bytes("02000000 cdcccc3d ffff7fff")).unwrap();
    let exact = "[0.1,-3.4028234663852886e38]";
    assert_eq!(
        shown(&value),
        "[0.1,-340282350000000000000000000000000000000]"
    );
    assert_eq!(written(sql::write_literal, &value), format!("'{exact}'"));
    assert_eq!(sql::portable_literal(&value), format!("'{exact}'"));
    assert_eq!(written(write_field, &value), format!("\"{exact}\""));
}

#[test]
fn json_is_printed_as_tidb_prints_it() {
    let object = "01 02000000 3a000000 1e000000 0100 1f000000 0100 0401000000 0320000000 61 22 \
        02000000 1a000000 0400000000 0b12000000 000000000000f03f";
    for (stored, expected, survives) in [
        (object, r#"{"a": true, "\"": [null, 1.0]}"#, true),
        ("0c 07 3c0a01e280a87f", "\"<\\n\\u0001\\u2028\u{7f}\"", true),
        ("0a ffffffffffffffff", "18446744073709551615", true),
        ("0d 0f 02 cafe", r#""base64:type15:yv4=""#, false),
        (
            "0f 100000053144901f",
            r#""2020-01-02 03:04:05.000001""#,
            false,
        ),
        ("0e 000000000044901f", r#""2020-01-02""#, false),
        (
            "11 00ca9a3b00000000 00000000",
            r#""00:00:01.000000""#,
            false,
        ),
    ] {
        let value = field(column(245, -1, 0), &bytes(stored)).unwrap();
        assert_eq!(shown(&value), expected);
        assert!(matches!(value, Value::Json(json) if json.survives_as_text() == survives));
    }
}

#[test]
fn json_that_is_deep_or_shares_its_bytes_is_refused() {
    // Arrays whose entries all point to the next array.
    let nested = |entries: u32, depth| {
        let body = (0..depth).fold(bytes("00000000 08000000"), |inner, _| {
            let header = 8 + 5 * entries;
            let entry = [&[3][..], &header.to_le_bytes()].concat();
            let size = header + inner.len() as u32;
            [
                &entries.to_le_bytes()[..],
                &size.to_le_bytes(),
                &entry.repeat(entries as usize),
                &inner,
            ]
            .concat()
        });
        field(column(245, -1, 0), &[&[3][..], &body].concat())
    };
    assert_eq!(
        shown(&nested(1, 99).unwrap()),
        "[".repeat(100) + &"]".repeat(100)
    );
    assert!(matches!(nested(1, 2000), Err(Error::Unsupported(_))));
    assert!(matches!(nested(2, 80), Err(Error::Malformed(_))));
    assert!(
        field(
            column(245, -1, 0),
            &bytes("03 01000000 0d000000 0300000000")
        )
        .is_err()
    );
}

#[test]
fn strings_stay_text_in_each_output() {
    let text = |bytes: &'static [u8]| Value::Text(bytes.into());
    for (value, literal, portable, field) in [
        (Value::Null, "NULL", "NULL", r"\N"),
        (Value::Year(0), "'0000'", "'0000'", r#""0000""#),
        (
            text(b"'); --\""),
            r#"'\'); --\"'"#,
            r#"'''); --"'"#,
            r#""'); --\"""#,
        ),
        (
            text(b"\\N\0\r\n"),
            r"'\\N\0\r\n'",
            "CONVERT(x'5c4e000d0a' USING utf8mb4)",
            r#""\\N\0\r\n""#,
        ),
        (
            text(b"\x1a"),
            r"'\Z'",
            "CONVERT(x'1a' USING utf8mb4)",
            "\"\x1a\"",
        ),
        (text(b"\xe9"), "x'e9'", "x'e9'", "\"\u{fffd}\""),
        (Value::Binary(b"".into()), "x''", "x''", r#""""#),
        (Value::Bit(0x22, 2), "x'0022'", "x'0022'", r#""\0\"""#),
    ] {
        assert_eq!(written(sql::write_literal, &value), literal);
        assert_eq!(sql::portable_literal(&value), portable);
        assert_eq!(written(write_field, &value), field);
    }
    assert_eq!(sql::qualified("a`b", "c.d"), "`a``b`.`c.d`");
    let mut header = Vec::new();
    csv::Dialect::Dumpling.write_header(["a", "b\","], &mut header);
    assert_eq!(header, b"\"a\",\"b\\\",\"\r\n");
}

fn write_field(value: &Value<'_>, out: &mut Vec<u8>) {
    csv::Dialect::Dumpling.write_field(value, out);
}

#[test]
fn rfc_4180_doubles_quotes_and_has_no_backslash_escapes() {
    let write =
        |value: &Value<'_>, out: &mut Vec<u8>| csv::Dialect::Rfc4180.write_field(value, out);
    for (value, field) in [
        (Value::Null, ""),
        (Value::Text(b"".into()), "\"\""),
        (Value::Text(b"a\"\\\n,".into()), "\"a\"\"\\\n,\""),
        (Value::Binary(b"\0\xFF".into()), "\"00ff\""),
        (Value::Int(-1), "-1"),
    ] {
        assert_eq!(written(write, &value), field);
    }
}
