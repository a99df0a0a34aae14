//! Text files as people's tools save them: UTF-8, also with a byte-order mark, and UTF-16, which `>` of PowerShell makes.
//!
//! An old code page is not guessed, because the bytes do not tell which one it was.

use std::io;

/// Bytes that are no text that is known here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// Neither UTF-8 nor marked as something else.
    #[error(
        "line {line} is not UTF-8 (byte 0x{byte:02X}) and may use a legacy encoding such as Windows-1252: save the file as UTF-8"
    )]
    NotUtf8 {
        /// Counted from 1.
        line: usize,
        /// The first byte that does not fit.
        byte: u8,
    },
    /// Half a character, or half a pair of them.
    #[error("line {line} is not valid UTF-16: save the file as UTF-8")]
    NotUtf16 {
        /// Counted from 1.
        line: usize,
    },
}

/// The text of a whole file; for `std::fs::read(file).and_then(decode)`.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let text = match &bytes[..] {
        [0xEF, 0xBB, 0xBF, text @ ..] => utf8(text.to_vec()),
        [0xFF, 0xFE, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => utf16(text, u16::from_be_bytes),
        // Without a mark: no text has a NUL, and the first letter of these files is of ASCII.
        [1..=u8::MAX, 0, ..] => utf16(&bytes, u16::from_le_bytes),
        [0, 1..=u8::MAX, ..] => utf16(&bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    };
    text.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn utf8(bytes: Vec<u8>) -> Result<String, TextError> {
    String::from_utf8(bytes).map_err(|error| {
        let (good, bad) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        TextError::NotUtf8 {
            line: 1 + good.iter().filter(|byte| **byte == b'\n').count(),
            byte: bad.first().copied().unwrap_or_default(),
        }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let pairs = bytes.chunks_exact(2);
    let rest = pairs.remainder();
    let mut text = String::with_capacity(pairs.len());
    let line = |text: &str| 1 + text.matches('\n').count();
    for letter in char::decode_utf16(pairs.map(|pair| unit([pair[0], pair[1]]))) {
        match letter {
            Ok(letter) => text.push(letter),
            Err(_) => return Err(TextError::NotUtf16 { line: line(&text) }),
        }
    }
    match rest {
        [] => Ok(text),
        _ => Err(TextError::NotUtf16 { line: line(&text) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"Zoë 🦀\"\r\nsize = 1\r\n";

    fn encoded(mark: &[u8], unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let units = TEXT.encode_utf16().flat_map(unit);
        mark.iter().copied().chain(units).collect()
    }

    #[test]
    fn each_marked_form_of_a_text_is_the_same_text() {
        for bytes in [
            TEXT.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", TEXT.as_bytes()].concat(),
            encoded(b"\xFF\xFE", u16::to_le_bytes),
            encoded(b"\xFE\xFF", u16::to_be_bytes),
            encoded(b"", u16::to_le_bytes),
            encoded(b"", u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
        assert_eq!(decode(Vec::new()).unwrap(), "");
    }

    #[test]
    fn what_is_no_text_is_named_with_its_line() {
        for (bytes, words) in [
            (&b"a = 1\nb = \"Zo\xEB\"\n"[..], ["line 2", "0xEB", "UTF-8"]),
            (b"\xFF\xFEa\0\n\0b", ["line 2", "UTF-16", "UTF-8"]),
            (b"\xFF\xFE\x3E\xD8a\0", ["line 1", "UTF-16", "UTF-8"]),
        ] {
            let error = decode(bytes.to_vec()).unwrap_err().to_string();
            for word in words {
                assert!(error.contains(word), "{error}");
            }
        }
    }
}
