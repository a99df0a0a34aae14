//! Reads a list of paths that are separated by line breaks or NUL, or the output of `volumes find` or `volumes history`.

use std::io::Read;

use encoding_rs::{Encoding, UTF_8};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_volume::path::VolumePath;
use serde_json::Value;

const MAX_BYTES: u64 = 256 << 20;
/// Paths of a recovery, which are held in memory.
pub(super) const MAX_PATHS: usize = 2_000_000;

/// A path as it was given.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Listed {
    /// What it may mean, in the text form of [`VolumePath`]. The first one that existed is taken, and the last one is shown.
    pub(super) readings: Vec<Vec<u8>>,
    pub(super) origin: Origin,
    /// Its own point in time.
    pub(super) at: Option<Ts>,
}

/// Decides whether a path may begin with a mount point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Origin {
    /// One of our commands printed it, so it does not.
    Output,
    /// It was typed: only if the volume has no such path.
    Argument,
    /// Another program has listed it, usually in a mount.
    List,
}

impl Listed {
    /// A path from the command line.
    pub fn argument(path: &VolumePath) -> Self {
        Listed {
            readings: vec![path.to_string().into_bytes()],
            origin: Origin::Argument,
            at: None,
        }
    }

    /// The path by which it is reported.
    pub(super) fn shown(&self) -> VolumePath {
        self.readings
            .last()
            .map(|text| VolumePath::parse(text))
            .unwrap_or_default()
    }

    fn output(path: Vec<u8>, at: Option<Ts>) -> Self {
        Listed {
            readings: vec![path],
            origin: Origin::Output,
            at,
        }
    }
}

/// Reads a whole list. `name` is for errors.
pub fn read_list(input: impl Read, name: &str) -> Result<Vec<Listed>, Failure> {
    let refuse = |what: String| {
        Failure::new(Code::BadArguments, format!("the list of paths {what}"))
            .at(name)
            .effect("nothing was changed")
            .action("give one path per line, or the output of `find -print0` or `volumes find`")
    };
    let mut bytes = Vec::new();
    input
        .take(MAX_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| refuse(format!("cannot be read: {error}")))?;
    let too_long = || {
        refuse(format!(
            "has more than {MAX_PATHS} paths or {} MiB",
            MAX_BYTES >> 20
        ))
        .action("list folders instead of their files, or split the list")
    };
    if bytes.len() as u64 > MAX_BYTES {
        return Err(too_long());
    }
    let paths = decode(bytes)
        .and_then(|text| parse(&text))
        .map_err(refuse)?;
    match paths.len() {
        0 => Err(refuse("is empty".to_owned())),
        1..=MAX_PATHS => Ok(paths),
        _ => Err(too_long()),
    }
}

/// Converts UTF-16 with a byte order mark to UTF-8. Anything else stays as it is, because names are bytes.
fn decode(mut bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    match Encoding::for_bom(&bytes) {
        None => Ok(bytes),
        Some((encoding, length)) if encoding == UTF_8 => Ok(bytes.split_off(length)),
        Some(_) => pitr_format::text::decode(bytes)
            .map(String::into_bytes)
            .map_err(|error| format!("cannot be read: {error}")),
    }
}

/// Returns at most one path more than the limit.
fn parse(text: &[u8]) -> Result<Vec<Listed>, String> {
    if text.contains(&0) {
        return parse_names(text);
    }
    let lines = || text.split_inclusive(|byte| *byte == b'\n');
    // In a list with Unix line breaks, a carriage return may be the end of a name.
    let is_crlf = lines().all(|line| line.ends_with(b"\r\n") || !line.ends_with(b"\n"));
    let line_break: &[u8] = if is_crlf { b"\r\n" } else { b"\n" };
    lines()
        .map(|line| line.strip_suffix(line_break).unwrap_or(line))
        .enumerate()
        .filter(|(_, line)| !line.is_empty())
        .take(MAX_PATHS + 1)
        .map(|(index, line)| {
            parse_line(line).ok_or_else(|| {
                format!(
                    "has neither a path nor a result of `volumes find` in line {}",
                    index + 1
                )
            })
        })
        .collect()
}

/// Reads names that are separated by NUL.
fn parse_names(text: &[u8]) -> Result<Vec<Listed>, String> {
    // An editor or `echo` may have added a line break.
    let text = text.strip_suffix(b"\0\n").unwrap_or(text);
    let names: Vec<_> = text
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
        .take(MAX_PATHS + 1)
        .collect();
    // UTF-16 falls apart into single characters, and one of them, `/`, would be the whole volume.
    let has_separator = names.iter().any(|name| matches!(*name, b"/" | b"\n"));
    let has_only_characters = names.iter().all(|name| name.len() == 1);
    if names.len() > 1 && has_separator || names.len() > 4 && has_only_characters {
        return Err("looks like UTF-16 without a byte order mark; save it as UTF-8".to_owned());
    }
    let listed = |name| Listed {
        readings: vec![literal(name)],
        origin: Origin::List,
        at: None,
    };
    Ok(names.into_iter().map(listed).collect())
}

/// Returns `None` if the line only begins like our output.
fn parse_line(line: &[u8]) -> Option<Listed> {
    if line.starts_with(b"{\"") {
        return parse_document(line);
    }
    // A relative path may begin with a time too, but has no word that begins with a slash.
    if begins_with_time(line) && line.windows(2).any(|pair| matches!(pair, b" /" | b"'/")) {
        return parse_row(line);
    }
    let mut readings = vec![literal(line), line.to_vec()];
    readings.dedup();
    Some(Listed {
        readings,
        origin: Origin::List,
        at: None,
    })
}

/// Reads a line of the output with `--json`.
fn parse_document(line: &[u8]) -> Option<Listed> {
    let document: Value = serde_json::from_slice(line).ok()?;
    // Other commands print a `kind`, and the path of their total is no result.
    if document.get("kind").is_some() {
        return None;
    }
    let path = document["path"].as_str().filter(|path| !path.is_empty())?;
    // `volumes history` has no `at`. Some tools round the number, so the string is read.
    let at = match document.get("at").unwrap_or(&document["until"]) {
        Value::Null => None,
        time => Some(Ts::new(time["tso_str"].as_str()?.parse().ok()?)),
    };
    Some(Listed::output(path.into(), at))
}

/// Reads a line of the text output, which ends with the arguments `PATH [--at TSO]`.
fn parse_row(line: &[u8]) -> Option<Listed> {
    let words = shlex::bytes::split(line)?;
    let start = words.iter().position(|word| word.starts_with(b"/"))?;
    let at = match &words[start + 1..] {
        [] => None,
        [flag, tso] if flag == b"--at" => Some(Ts::new(str::from_utf8(tso).ok()?.parse().ok()?)),
        _ => return None,
    };
    Some(Listed::output(words[start].clone(), at))
}

/// Whether it begins like a line of `volumes find` or `volumes history`.
fn begins_with_time(line: &[u8]) -> bool {
    let form = b"0000-00-00 00:00:00";
    line.len() > form.len()
        && line
            .iter()
            .zip(form)
            .all(|(byte, form)| byte == form || *form == b'0' && byte.is_ascii_digit())
}

/// Returns the text form in which each byte stands for itself.
fn literal(name: &[u8]) -> Vec<u8> {
    let parts: Vec<_> = name.split(|byte| *byte == b'\\').collect();
    parts.join(&br"\x5C"[..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const TSO: u64 = 470_648_220_876_799_999;

    /// The path that is shown for each entry, and its time.
    fn read(text: &[u8]) -> Vec<(String, Option<u64>)> {
        let entry = |listed: &Listed| (listed.shown().to_string(), listed.at.map(Ts::get));
        read_list(text, "list").unwrap().iter().map(entry).collect()
    }

    fn paths(text: &[u8]) -> Vec<String> {
        read(text).into_iter().map(|(path, _)| path).collect()
    }

    /// The different paths in the readings of the first entry.
    fn readings(text: &[u8]) -> Vec<Vec<u8>> {
        let listed = read_list(text, "list").unwrap();
        let bytes = |reading: &Vec<u8>| VolumePath::parse(reading).as_bytes().to_vec();
        let mut readings: Vec<_> = listed[0].readings.iter().map(bytes).collect();
        readings.dedup();
        readings
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn every_encoding_and_line_break_gives_the_same_paths() {
        let lists: [Vec<u8>; 5] = [
            "/a b\n/写真/é".into(),
            "\u{FEFF}/a b\r\n\r\n/写真/é\r\n".into(),
            "./a b\0./写真/é\0".into(),
            utf16("\u{FEFF}/a b\r\n/写真/é\r\n", u16::to_le_bytes),
            utf16("\u{FEFF}/a b\n/写真/é", u16::to_be_bytes),
        ];
        for list in lists {
            assert_eq!(paths(&list), ["/a b", "/写真/é"], "{list:?}");
        }
    }

    #[test]
    fn a_line_means_only_its_bytes_or_their_text_form() {
        for name in [
            &b"/it's"[..],
            b"/'a'",
            b"/a ",
            b"/a\\b",
            b"/Icon\r",
            b"/f\xFCr",
            b"/a --at 470648220876799999",
        ] {
            assert_eq!(readings(&[name, b"\n/other\n"].concat()), [name]);
        }
        assert_eq!(readings(b"/\\x41\n"), [&b"/\\x41"[..], b"/A"]);
        assert_eq!(readings(b"\xEF\xBB\xBF/f\xFCr\n"), [b"/f\xFCr"]);
        assert_eq!(readings(b"# a\n"), [b"/# a"]);
        assert_eq!(
            paths(b"2026-11-22 09:10:28 it's/a\n"),
            ["/2026-11-22 09:10:28 it's/a"]
        );
        assert_eq!(readings(b"a\nb\0c\0"), [b"/a\nb"]);
        assert_eq!(paths(b"a\0b\0"), ["/a", "/b"]);
    }

    #[test]
    fn utf16_without_a_mark_is_not_split_at_its_nuls() {
        for text in ["/a", "/a/b\n", "photos", "写真/a\r\n写真/b\r\n"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let failure = read_list(&utf16(text, order)[..], "list").unwrap_err();
                assert!(failure.what.contains("UTF-16"), "{text}");
            }
        }
    }

    #[test]
    fn the_lines_of_find_have_their_own_times() {
        let from = "2026-11-22 09:10:28 +00:00 to";
        let text = format!(
            "{from} 2026-11-22 09:11:00 +00:00  '/it'\\''s \\xFC' --at {TSO}\n{from} the end  /a/\n{from} the end  '/b c' --at 0{TSO}\n"
        );
        let expected = [
            (r"/it's \xFC".to_owned(), Some(TSO)),
            ("/a".to_owned(), None),
            ("/b c".to_owned(), Some(TSO)),
        ];
        assert_eq!(read(text.as_bytes()), expected);
        let at = format!(r#"{{"tso": 4.7e17, "tso_str": "{TSO}"}}"#);
        let json = [
            format!(r#"{{"path": "/it's \\xFC", "until": {at}}}"#),
            format!(r#"{{"path": "/a", "until": {at}, "at": null}}"#),
            format!(r#"{{"path": "/b c", "until": {{"tso_str": "1"}}, "at": {at}}}"#),
        ]
        .join("\n");
        assert_eq!(read(json.as_bytes()), expected);
    }

    #[test]
    fn an_empty_or_damaged_list_is_refused() {
        for list in [
            &b""[..],
            b"\n\n",
            b"2026-11-22 09:10:28 +00:00 to the end  '/a",
            b"2026-11-22 09:10:28 +00:00 to the end  /a --at",
            b"{\"path\": \"/a\"}\n{\"pa",
            b"{\"error\": 1}",
            b"{\"kind\": \"total\", \"path\": \"/\"}",
            b"\xFF\xFE/\0a",
            b"\xFF\xFE\0\0/\0\0\0",
        ] {
            let failure = read_list(list, "list").unwrap_err();
            assert_eq!(failure.code, Code::BadArguments, "{list:?}");
        }
    }
}
