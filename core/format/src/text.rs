//! Text files: UTF-8, or UTF-16 with a byte order mark, which `>` of PowerShell writes. No encoding is guessed.

use std::io;

/// Bytes that are not text in the encoding of their file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid {encoding} text: save the file as UTF-8")]
pub struct TextError {
    /// Counted from 1.
    line: usize,
    encoding: &'static str,
}

/// The text of a whole file; for `std::fs::read(file).and_then(decode)`.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    // UTF-16 without a mark may be valid UTF-8, but has NULs.
    let is_invalid = |c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER;
    let Some((valid, _)) = text.split_once(is_invalid) else {
        return Ok(text.into_owned());
    };
    let error = TextError {
        line: 1 + valid.matches('\n').count(),
        encoding: encoding.name(),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, error))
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
        ] {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
        assert_eq!(decode(Vec::new()).unwrap(), "");
    }

    #[test]
    fn what_is_no_text_is_named_with_its_line() {
        for (bytes, words) in [
            (&b"a = 1\nb = \"Zo\xEB\"\n"[..], ["line 2", "valid UTF-8"]),
            (b"a\0b\0", ["line 1", "valid UTF-8"]),
            (b"\xFF\xFEa\0\n\0b", ["line 2", "valid UTF-16LE"]),
            (b"\xFF\xFE\x3E\xD8a\0", ["line 1", "valid UTF-16LE"]),
        ] {
            let error = decode(bytes.to_vec()).unwrap_err().to_string();
            for word in words {
                assert!(error.contains(word), "{error}");
            }
        }
    }
}
