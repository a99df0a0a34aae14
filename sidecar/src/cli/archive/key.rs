//! User keys on the command line: text with optional escapes, `hex:` of raw bytes, or `encoded:` hex as in metas, region bounds and data
//! keys. [`parse`] reverses [`printed`].

use pitr_failure::{Failure, advice};
use pitr_format::EncodedKey;
use pitr_format::key::{DATA_PREFIX, TS_LEN, check_prefix};

/// Why a text names no key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::cli) enum KeyTextError {
    /// `hex:` or `encoded:` with something that is not hex.
    #[error("`{0}` is not hex: expected pairs of the digits 0-9 and a-f")]
    NotHex(String),
    /// `encoded:` with bytes that TiKV's encoding cannot produce.
    #[error("`{0}` is not an encoded key: write raw bytes with `hex:`, and text without a prefix")]
    NotEncoded(String),
}

/// Reads a key; the result is the encoded key without ts.
pub(in crate::cli) fn parse(text: &str) -> Result<EncodedKey, KeyTextError> {
    let bytes =
        |digits: &str| hex::decode(digits).map_err(|_| KeyTextError::NotHex(digits.to_owned()));
    if let Some(digits) = text.strip_prefix("hex:") {
        return Ok(EncodedKey::encode(&bytes(digits)?));
    }
    let Some(digits) = text.strip_prefix("encoded:") else {
        return Ok(EncodedKey::encode(&unescape(text)));
    };
    let given = bytes(digits)?;
    // A data key has a `z` before it; a key of a version has its ts behind it.
    let unprefixed = match given.split_first() {
        Some((&DATA_PREFIX, rest)) => rest,
        _ => &given[..],
    };
    let found = [&given[..], unprefixed].into_iter().find_map(encoded_part);
    let found = found.ok_or_else(|| KeyTextError::NotEncoded(digits.to_owned()))?;
    Ok(EncodedKey::from_encoded(found.to_vec()))
}

/// Reads a part of a key: text with optional escapes, or `hex:`.
pub(in crate::cli) fn parse_part(text: &str) -> Result<Vec<u8>, KeyTextError> {
    match text.strip_prefix("hex:") {
        Some(digits) => hex::decode(digits).map_err(|_| KeyTextError::NotHex(digits.to_owned())),
        None => Ok(unescape(text)),
    }
}

/// Reads a key prefix. Text that is not a valid key, such as `hex:` alone, is taken literally.
pub(in crate::cli) fn parse_prefix(text: &str) -> Vec<u8> {
    parse(text)
        .ok()
        .and_then(|key| key.decode().ok())
        .filter(|prefix| !prefix.is_empty())
        .unwrap_or_else(|| text.as_bytes().to_vec())
}

/// Decodes escapes. Text that cannot have been printed that way, such as `C:\temp`, is taken literally.
fn unescape(text: &str) -> Vec<u8> {
    // Some errors print keys with `escape_ascii`. Its `\n` and `\t` also occur in Windows paths, so they count only next to `\xNN`.
    decode_escapes(text, text.contains("\\x")).unwrap_or_else(|| text.as_bytes().to_vec())
}

/// `None` if a backslash starts no escape.
fn decode_escapes(text: &str, accepts_letters: bool) -> Option<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (byte, length) = match *rest {
            [] => return Some(bytes),
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', b'x', high, low, ..] => (hex::decode([high, low]).ok()?.pop()?, 4),
            [b'\\', b'n', ..] if accepts_letters => (b'\n', 2),
            [b'\\', b'r', ..] if accepts_letters => (b'\r', 2),
            [b'\\', b't', ..] if accepts_letters => (b'\t', 2),
            [b'\\', quote @ (b'\'' | b'"'), ..] if accepts_letters => (quote, 2),
            [b'\\', ..] => return None,
            [byte, ..] => (byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}

/// How to write a key that was not found, if its text could mean another key.
pub(in crate::cli) fn spelling_hint(text: &str) -> Option<String> {
    if !text.is_empty() && hex::decode(text).is_ok() {
        let encoded = format!("encoded:{text}");
        let spelling = if parse(&encoded).is_ok() {
            format!("`hex:{text}`, or `{encoded}` if it is an encoded key")
        } else {
            format!("`hex:{text}`")
        };
        return Some(format!("If the key is in hex, write it as {spelling}."));
    }
    let (condition, bytes) = if unescape(text) == text.as_bytes() {
        let decoded = decode_escapes(text, true).filter(|bytes| bytes != text.as_bytes())?;
        ("start escapes", decoded)
    } else {
        ("are part of the key", text.as_bytes().to_vec())
    };
    let digits = hex::encode_upper(bytes);
    Some(format!(
        "If the backslashes {condition}, write the key as `hex:{digits}`."
    ))
}

/// Adds [`spelling_hint`] to the failure for a key that was not found.
pub(in crate::cli) fn with_spelling_hint(failure: Failure, text: &str) -> Failure {
    let Some(hint) = spelling_hint(text) else {
        return failure;
    };
    let action = advice!["{hint} Otherwise: ", &failure.action];
    failure.action(action)
}

/// A key in a form that can be pasted as an argument. The first character is escaped if the key would look like a flag or like another form.
pub(in crate::cli) fn printed(key: &[u8]) -> String {
    let is_ambiguous = ["hex:", "encoded:", "-"]
        .iter()
        .any(|start| key.starts_with(start.as_bytes()));
    match key {
        [first, rest @ ..] if is_ambiguous => format!("\\x{first:02X}{}", readable(rest)),
        _ => readable(key),
    }
}

/// Bytes for people: text as it is, other bytes as `\xFD`.
pub(in crate::cli) fn readable(key: &[u8]) -> String {
    let escape = |bytes: &[u8], out: &mut String| {
        for byte in bytes {
            out.push_str("\\x");
            out.push_str(const_hex::Buffer::<1>::new().format_upper(&[*byte]));
        }
    };
    let mut out = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => out.push_str("\\\\"),
                c if c.is_control() => escape(c.encode_utf8(&mut [0; 4]).as_bytes(), &mut out),
                c => out.push(c),
            }
        }
        escape(chunk.invalid(), &mut out);
    }
    out
}

/// The encoded key in front of nothing, or of exactly one ts.
fn encoded_part(bytes: &[u8]) -> Option<&[u8]> {
    let len = check_prefix(bytes).ok()?;
    let rest = bytes.len() - len;
    (rest == 0 || rest == TS_LEN).then(|| bytes.split_at(len).0)
}

#[cfg(test)]
mod tests {
    use pitr_format::Ts;

    use super::*;

    #[test]
    fn every_form_of_the_same_key_is_the_same() {
        let expected = EncodedKey::encode(b"user-0001");
        let encoded = hex::encode(expected.as_bytes());
        let versioned = hex::encode_upper(expected.at(Ts::new(77)).as_bytes());
        for text in [
            "user-0001".to_owned(),
            "hex:757365722d30303031".to_owned(),
            format!("encoded:{encoded}"),
            format!("encoded:7a{encoded}"),
            format!("encoded:{versioned}"),
            format!("encoded:7A{versioned}"),
        ] {
            assert_eq!(parse(&text).as_ref(), Ok(&expected), "{text}");
        }
        let begins_with_z = EncodedKey::encode(b"zebra");
        let encoded = hex::encode(begins_with_z.as_bytes());
        assert_eq!(parse(&format!("encoded:{encoded}")), Ok(begins_with_z));
    }

    #[test]
    fn a_key_of_juicefs_shows_the_name_in_it() {
        let key = b"vol\xFDA\0\0\0\0\0\0\0\x01Df\xC3\xBCr \\";
        let shown = readable(key);
        assert!(
            shown.starts_with("vol\\xFDA\\x00\\x00") && shown.ends_with("Dfür \\\\"),
            "{shown}"
        );
        assert_eq!(parse_part("für"), Ok("für".as_bytes().to_vec()));
        assert_eq!(parse_part("hex:fd41"), Ok(vec![0xFD, b'A']));
        assert!(parse_part("hex:f").is_err());
    }

    #[test]
    fn every_printed_key_is_parsed_to_the_same_bytes() {
        const PIECES: [&[u8]; 12] = [
            b"",
            b"\\",
            b"x",
            b"n",
            b"41",
            b"\xFD",
            b"\n",
            b"'",
            b"-",
            b"hex:",
            b"encoded:",
            b"\xC3\xBC",
        ];
        for first in PIECES {
            for second in PIECES {
                for third in PIECES {
                    let key = [first, second, third].concat();
                    let text = printed(&key);
                    assert_eq!(parse(&text), Ok(EncodedKey::encode(&key)), "{text}");
                    assert_eq!(parse_prefix(&text), key, "{text}");
                    assert!(!text.starts_with('-'), "{text}");
                }
            }
        }
        let key = b"vol\xFDA\n\t\r'\"\\";
        assert_eq!(unescape(&key.escape_ascii().to_string()), key);
    }

    #[test]
    fn text_that_is_not_an_escape_keeps_its_meaning() {
        for text in [r"C:\temp\new", r"a\", r"a\xZZ", r"\\host\share", "6B31"] {
            assert_eq!(unescape(text), text.as_bytes());
        }
        for text in ["hex:", "hex:zz", "encoded:00"] {
            assert_eq!(parse_prefix(text), text.as_bytes());
        }
    }

    #[test]
    fn an_ambiguous_key_gets_a_hint_with_its_other_spelling() {
        let encoded = hex::encode(EncodedKey::encode(b"k1").as_bytes());
        for (text, spelling) in [
            ("6B31", "`hex:6B31`"),
            (encoded.as_str(), "`encoded:6b31"),
            (r"a\n", "`hex:610A`"),
            (r"\\", "`hex:5C5C`"),
        ] {
            assert!(spelling_hint(text).unwrap().contains(spelling), "{text}");
        }
        for text in ["user-0001", "hex:6B31", "abc", r"a\b", ""] {
            assert_eq!(spelling_hint(text), None, "{text}");
        }
    }

    #[test]
    fn what_is_no_key_is_refused() {
        assert!(matches!(parse("hex:xy"), Err(KeyTextError::NotHex(_))));
        for text in ["encoded:00", "encoded:", "encoded:757365722d30303031"] {
            assert!(
                matches!(parse(text), Err(KeyTextError::NotEncoded(_))),
                "{text}"
            );
        }
    }
}
