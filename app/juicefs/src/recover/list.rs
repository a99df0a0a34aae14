//! Reads a list of paths in the forms in which people and programs save one.

use std::io::Read;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_volume::path::VolumePath;
use serde_json::Value;

const MAX_BYTES: u64 = 256 << 20;
/// Paths of a recovery, which are held in memory.
pub(super) const MAX_PATHS: usize = 2_000_000;
const BYTE_ORDER_MARK: &[u8] = "\u{FEFF}".as_bytes();
/// A shorter number after `--at` is a part of a name.
const MIN_TSO_DIGITS: usize = 17;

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

/// Converts UTF-16 to UTF-8. Anything else stays as it is, because names are bytes.
fn decode(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let orders: [fn([u8; 2]) -> u16; 2] = [u16::from_le_bytes, u16::from_be_bytes];
    for order in orders {
        let units = || pairs.iter().copied().map(order);
        let is_utf16 = match units().next() {
            Some(0xFEFF) => true,
            // Without a mark, it must not be names of one letter that end with NUL.
            Some(1..0x80) if rest.is_empty() => {
                units().any(|unit| unit == u16::from(b'\n'))
                    || pairs.len() > 4 && units().all(|unit| unit < 0x100)
            }
            _ => false,
        };
        if is_utf16 {
            return char::decode_utf16(units())
                .collect::<Result<String, _>>()
                .ok()
                .filter(|text| rest.is_empty() && !text.contains('\0'))
                .map(String::into_bytes)
                .ok_or_else(|| "is not valid UTF-16; save it as UTF-8".to_owned());
        }
    }
    Ok(bytes)
}

/// Returns at most one path more than the limit.
fn parse(text: &[u8]) -> Result<Vec<Listed>, String> {
    let text = without_mark(text);
    if text.contains(&0) {
        // An editor or `echo` may have added a line break.
        let names = text.strip_suffix(b"\0\n").unwrap_or(text);
        let listed = |name: &[u8]| Listed {
            readings: vec![literal(name)],
            origin: Origin::List,
            at: None,
        };
        return Ok(names
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty())
            .map(listed)
            .take(MAX_PATHS + 1)
            .collect());
    }
    if let Some(paths) = parse_json(text) {
        return paths;
    }
    let count = |wanted: &[u8]| {
        text.windows(wanted.len())
            .filter(|it| *it == wanted)
            .count()
    };
    // In a list with Unix line breaks, a carriage return may be the end of a name.
    let ends_at_return = count(b"\n") == count(b"\r\n");
    Ok(text
        .split(|byte| *byte == b'\n' || ends_at_return && *byte == b'\r')
        .filter_map(|line| parse_line(without_mark(line)))
        .take(MAX_PATHS + 1)
        .collect())
}

fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)
}

/// Reads the documents of our commands, also in an array; `None` if the text does not begin with one.
fn parse_json(text: &[u8]) -> Option<Result<Vec<Listed>, String>> {
    let mut documents = serde_json::Deserializer::from_slice(text)
        .into_iter::<Value>()
        .peekable();
    let is_json = match documents.peek()? {
        Ok(Value::Object(_)) => true,
        // A name may begin with `[1]`.
        Ok(Value::Array(items)) => !items.iter().any(Value::is_number),
        _ => false,
    };
    is_json.then(|| {
        let mut paths = Vec::new();
        for document in documents.take(MAX_PATHS + 1) {
            let items = match document.map_err(|error| format!("is not valid JSON: {error}"))? {
                Value::Array(items) => items,
                item => vec![item],
            };
            for item in items.iter().filter(|item| item["kind"] != "total") {
                let path = item["path"].as_str().or(item.as_str());
                let Some(path) = path.filter(|path| !path.is_empty()) else {
                    return Err(format!("has a JSON document without a `path`: {item}"));
                };
                paths.push(Listed::output(path.into(), time_of(item)));
            }
        }
        Ok(paths)
    })
}

/// The `--at` that the text form of a document of `volumes find` or `volumes history` has.
fn time_of(document: &Value) -> Option<Ts> {
    // At its `until`, a deleted folder was empty. Earlier versions print no `at`.
    let is_deleted_folder = document["file_type"] == "folder" && document["exists"] == false;
    let time = match document.get("at") {
        Some(time) => time,
        None if is_deleted_folder => return None,
        None => &document["until"],
    };
    // Some tools round the number.
    let exact = time["tso_str"].as_str().and_then(|text| text.parse().ok());
    exact.or(time["tso"].as_u64()).map(Ts::new)
}

/// Returns `None` for a blank line or a comment.
fn parse_line(line: &[u8]) -> Option<Listed> {
    let trimmed = line.trim_ascii();
    if trimmed.is_empty() || trimmed == b"#" || trimmed.starts_with(b"# ") {
        return None;
    }
    let (line, at) = match split_time(trimmed) {
        Some((rest, at)) => (rest, Some(at)),
        None => (line, None),
    };
    let trimmed = line.trim_ascii();
    let mut words = shell_words(trimmed).unwrap_or_default();
    if begins_with_time(trimmed)
        && let Some(path) = words.pop_if(|word| word.starts_with(b"/"))
    {
        return Some(Listed::output(path, at));
    }
    let mut forms = vec![line.to_vec(), trimmed.to_vec()];
    if words.len() == 1 {
        forms.append(&mut words);
    }
    let mut readings = Vec::new();
    for form in forms.iter().filter(|form| !form.is_empty()) {
        let windows = of_windows(form);
        for reading in [Some(literal(form)), Some(form.clone()), windows] {
            readings.extend(reading.filter(|reading| !readings.contains(reading)));
        }
    }
    Some(Listed {
        readings,
        origin: Origin::List,
        at,
    })
}

/// Splits ` --at TSO` off the end of a line.
fn split_time(line: &[u8]) -> Option<(&[u8], Ts)> {
    let start = line.iter().rposition(|byte| !byte.is_ascii_digit())? + 1;
    let (rest, digits) = line.split_at(start);
    let tso = str::from_utf8(digits).ok()?.parse().ok()?;
    let path = rest.strip_suffix(b" --at ")?;
    (digits.len() >= MIN_TSO_DIGITS).then_some((path, Ts::new(tso)))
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

/// Converts `Z:\a\b`, `.\a\b` or `a\b`.
fn of_windows(path: &[u8]) -> Option<Vec<u8>> {
    let rest = match path {
        [drive, b':', b'\\', ..] if drive.is_ascii_alphabetic() => &path[2..],
        _ => path,
    };
    let slash = |byte: &u8| if *byte == b'\\' { b'/' } else { *byte };
    (rest.contains(&b'\\') && !rest.contains(&b'/')).then(|| rest.iter().map(slash).collect())
}

/// Splits a line as a shell does, without expansions; `None` if a quote is not closed. Outside of single quotes, a backslash escapes
/// only punctuation and spaces, so that `\xNN` and the separators of Windows stay.
fn shell_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<Vec<u8>>, None);
    let mut bytes = line.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match (quote, byte) {
            (None, b' ' | b'\t') => words.extend(word.take()),
            (None, b'\'' | b'"') => quote = Some(byte),
            (Some(open), _) if open == byte => quote = None,
            (None | Some(b'"'), b'\\') => {
                let escaped = bytes.next_if(|next| next.is_ascii_punctuation() || *next == b' ');
                word.get_or_insert_default().push(escaped.unwrap_or(byte));
            }
            _ => word.get_or_insert_default().push(byte),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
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

    /// The bytes of the first reading of the first entry.
    fn preferred(text: &[u8]) -> Vec<u8> {
        let listed = read_list(text, "list").unwrap();
        VolumePath::parse(&listed[0].readings[0])
            .as_bytes()
            .to_vec()
    }

    #[test]
    fn every_encoding_and_line_break_gives_the_same_paths() {
        let utf16 = |text: &str, order: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(order).collect()
        };
        let lists: [Vec<u8>; 10] = [
            "/a b\n/写真/é".into(),
            "\u{FEFF}/a b\r\n\r\n  \r\n/写真/é\r\n".into(),
            "a b\r写真/é\r".into(),
            "./a b\0./写真/é\0".into(),
            "# lost\n  \"/a b\"  \n'./写真/é'\n".into(),
            "/a\\ b\nZ:\\写真\\é\n".into(),
            "[\"/a b\", {\"path\": \"/写真/é\"}]".into(),
            utf16("\u{FEFF}/a b\r\n/写真/é\r\n", u16::to_le_bytes),
            utf16("\u{FEFF}/a b\n/写真/é", u16::to_be_bytes),
            utf16("/a b\r\n/写真/é", u16::to_le_bytes),
        ];
        for list in lists {
            assert_eq!(paths(&list), ["/a b", "/写真/é"], "{list:?}");
        }
    }

    #[test]
    fn the_bytes_of_a_line_are_tried_before_any_interpretation() {
        for name in [
            &b"/it's"[..],
            b"/a ",
            b"/Icon\r",
            b"/\\x41",
            b"/f\xFCr",
            b"/a --at 5",
        ] {
            assert_eq!(preferred(&[name, b"\n/other\n"].concat()), name);
        }
        assert_eq!(preferred(b"#a#\n"), b"/#a#");
        assert_eq!(preferred(b"[1] a\n"), b"/[1] a");
        assert_eq!(preferred(b"a\nb\0c\0"), b"/a\nb");
        assert_eq!(paths(b"a\0b\0"), ["/a", "/b"]);
    }

    #[test]
    fn the_lines_of_find_have_their_own_times() {
        let from = "2026-11-22 09:10:28 +00:00 to";
        let text = format!(
            "{from} 2026-11-22 09:11:00 +00:00  '/it'\\''s \\xFC' --at {TSO}\n{from} the end  /a/\n/b c --at {TSO}\n"
        );
        let expected = [
            (r"/it's \xFC".to_owned(), Some(TSO)),
            ("/a".to_owned(), None),
            ("/b c".to_owned(), Some(TSO)),
        ];
        assert_eq!(read(text.as_bytes()), expected);
        let json = format!(
            r#"{{"path": "/it's \\xFC", "until": {{"tso": 4.7e17, "tso_str": "{TSO}"}}}}
               {{"path": "/a", "file_type": "folder", "exists": false, "until": {{"tso": {TSO}}}}}
               {{"path": "/b c", "until": {{"tso": 1}}, "at": {{"tso": {TSO}}}}}
               {{"kind": "total", "path": "/"}}"#
        );
        assert_eq!(read(json.as_bytes()), expected);
    }

    #[test]
    fn an_empty_or_damaged_list_is_refused() {
        for list in [
            &b""[..],
            b"\n \n",
            b"{\"path\": \"/a\"}\n{\"pa",
            b"{\"error\": 1}",
            b"\xFF\xFE/\0a",
            b"\xFF\xFE\0\0/\0\0\0",
        ] {
            let failure = read_list(list, "list").unwrap_err();
            assert_eq!(failure.code, Code::BadArguments, "{list:?}");
        }
    }
}
