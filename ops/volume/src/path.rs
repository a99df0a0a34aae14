//! Paths in a volume. A name can be any bytes except `/` and zero.
//!
//! In the text form, `\xNN` stands for one byte. It is used for bytes that are not UTF-8, for characters that control a terminal or that a
//! reader cannot identify, and for a backslash that would be read as such an escape. Everything else stands for itself.

use std::borrow::Cow;
use std::fmt;

use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};

/// An absolute path in a volume. It is displayed in its text form.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumePath(
    /// Each name follows a slash; empty for the root.
    Vec<u8>,
);

impl VolumePath {
    /// Reads the text form, or the bytes themselves. The first slash is optional.
    pub fn parse(text: &[u8]) -> Self {
        Self::simplified(&split(&unescape(text)))
    }

    /// The path that consists of these names, where `..` removes the one before it.
    pub fn simplified(names: &[&[u8]]) -> Self {
        names.iter().fold(Self::default(), |path, name| {
            if *name == b".." {
                path.parent()
            } else {
                path.join(name)
            }
        })
    }

    /// The path that consists of these names.
    pub fn of_names(names: &[&[u8]]) -> Self {
        names
            .iter()
            .fold(Self::default(), |path, name| path.join(name))
    }

    /// The path of a name in this folder.
    #[must_use]
    pub fn join(&self, name: &[u8]) -> Self {
        VolumePath([&self.0[..], b"/", name].concat())
    }

    /// Its names, from the root down.
    pub fn names(&self) -> Vec<&[u8]> {
        self.0.split(|byte| *byte == b'/').skip(1).collect()
    }

    /// Its last name; empty for the root.
    pub fn name(&self) -> &[u8] {
        let mut names = self.0.rsplit(|byte| *byte == b'/');
        names.next().unwrap_or_default()
    }

    /// The folder that it is in. The root is in itself.
    #[must_use]
    pub fn parent(&self) -> Self {
        let end = self.0.iter().rposition(|byte| *byte == b'/');
        VolumePath(self.0[..end.unwrap_or(0)].to_vec())
    }

    /// Its bytes; empty for the root.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The byte of the escape with which a text begins.
fn escape_at(text: &[u8]) -> Option<u8> {
    let [b'\\', b'x', high, low, ..] = text else {
        return None;
    };
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

/// Returns the names in a path or in the target of a link, without empty ones and `.`.
pub fn split(path: &[u8]) -> Vec<&[u8]> {
    path.split(|byte| *byte == b'/')
        .filter(|name| !matches!(*name, b"" | b"."))
        .collect()
}

/// Returns the bytes of a text form.
pub fn unescape(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.first() {
        let (byte, length) = escape_at(rest).map_or((*first, 1), |byte| (byte, 4));
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}

/// Returns the text form of a name, a path or the target of a link. A decomposed name looks like the composed one.
pub fn escape(path: &[u8]) -> String {
    escape_names(path, |name| *decomposed(name) != *name)
}

/// Like [`escape`], but also escapes the accents of a decomposed name.
pub fn escape_strictly(path: &[u8]) -> String {
    escape_names(path, |_| true)
}

fn escape_names(path: &[u8], shows_form: fn(&[u8]) -> bool) -> String {
    let names: Vec<_> = path
        .split(|byte| *byte == b'/')
        .map(|name| escape_name(name, *composed(name) != *name && shows_form(name)))
        .collect();
    names.join("/")
}

/// With `shows_form`, the text between the escapes is in the composed form, so no other form of the name looks the same.
fn escape_name(name: &[u8], shows_form: bool) -> String {
    let escapes = |bytes: &[u8]| -> Vec<String> {
        bytes.iter().map(|byte| format!("\\x{byte:02X}")).collect()
    };
    let mut escaped = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        let (bytes, mut plain_from) = (chunk.valid().as_bytes(), 0);
        for (at, character) in chunk.valid().char_indices() {
            let end = at + character.len_utf8();
            let plain = &bytes[plain_from..end];
            if is_unreadable(character)
                || escape_at(&bytes[at..]).is_some()
                || (character == ' ' && end == bytes.len() && chunk.invalid().is_empty())
                || (shows_form && *composed(plain) != *plain)
            {
                escaped.extend(escapes(&bytes[at..end]));
                plain_from = end;
            } else {
                escaped.push(character);
            }
        }
        escaped.extend(escapes(chunk.invalid()));
    }
    escaped
}

/// Whether a character controls the terminal, looks like a space, or is invisible (`Default_Ignorable_Code_Point` in Unicode).
fn is_unreadable(character: char) -> bool {
    character.is_control()
        || (character.is_whitespace() && character != ' ')
        || matches!(
            character,
            '\u{AD}'
                | '\u{34F}'
                | '\u{61C}'
                | '\u{115F}'..='\u{1160}'
                | '\u{17B4}'..='\u{17B5}'
                | '\u{180B}'..='\u{180F}'
                | '\u{200B}'..='\u{200F}'
                | '\u{202A}'..='\u{202E}'
                | '\u{2060}'..='\u{206F}'
                | '\u{2800}'
                | '\u{3164}'
                | '\u{FE00}'..='\u{FE0F}'
                | '\u{FEFF}'
                | '\u{FFA0}'
                | '\u{FFF0}'..='\u{FFFB}'
                | '\u{1BCA0}'..='\u{1BCA3}'
                | '\u{1D173}'..='\u{1D17A}'
                | '\u{E0000}'..='\u{E0FFF}'
        )
}

/// Returns a name or path in the Unicode form NFC. Bytes that are not UTF-8 remain.
pub fn composed(bytes: &[u8]) -> Cow<'_, [u8]> {
    normalized(bytes, |text| {
        ComposingNormalizerBorrowed::new_nfc().normalize(text)
    })
}

/// Like [`composed`], for NFD.
pub fn decomposed(bytes: &[u8]) -> Cow<'_, [u8]> {
    normalized(bytes, |text| {
        DecomposingNormalizerBorrowed::new_nfd().normalize(text)
    })
}

fn normalized<'a>(bytes: &'a [u8], normalize: impl Fn(&'a str) -> Cow<'a, str>) -> Cow<'a, [u8]> {
    if bytes.is_ascii() {
        return Cow::Borrowed(bytes);
    }
    let mut result = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        result.extend_from_slice(normalize(chunk.valid()).as_bytes());
        result.extend_from_slice(chunk.invalid());
    }
    Cow::Owned(result)
}

impl fmt::Display for VolumePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("/");
        }
        f.write_str(&escape(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_what_is_unreadable_or_ambiguous_is_escaped() {
        let shown = |name: &[u8]| VolumePath::of_names(&[name]).to_string();
        assert_eq!(shown("für a\\b".as_bytes()), "/für a\\b");
        assert_eq!(shown(b"f\xFCr"), r"/f\xFCr");
        assert_eq!(shown(b"a\r\n\x1B[2J"), r"/a\x0D\x0A\x1B[2J");
        assert_eq!(shown(br"\xFC"), r"/\x5CxFC");
        assert_eq!(VolumePath::default().to_string(), "/");
        assert_eq!(VolumePath::parse(b"a//./b/../c/").to_string(), "/a/c");
    }

    #[test]
    fn names_that_look_alike_are_printed_differently() {
        for (name, text) in [
            ("a b ", r"a b\x20"),
            ("a /b", r"a\x20/b"),
            ("a\u{A0}b", r"a\xC2\xA0b"),
            ("a\u{200B}", r"a\xE2\x80\x8B"),
            ("a\u{202E}", r"a\xE2\x80\xAE"),
            ("\u{E9}\u{E9}", "\u{E9}\u{E9}"),
            ("\u{E9}e\u{301}", "\u{E9}e\\xCC\\x81"),
            ("5 \u{2126}", r"5 \xE2\x84\xA6"),
        ] {
            assert_eq!(escape(name.as_bytes()), text);
            assert_eq!(unescape(text.as_bytes()), name.as_bytes());
        }
        let from_macos = "e\u{301}e\u{301}";
        assert_eq!(escape(from_macos.as_bytes()), from_macos);
        assert_eq!(
            escape_strictly(from_macos.as_bytes()),
            r"e\xCC\x81e\xCC\x81"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_printed_path_can_be_pasted(name in prop::collection::vec(prop::sample::select(&b"\\\\xx5Ca\n\x1B\xC2\x9B\xFC"[..]), 1..12)) {
            let path = VolumePath::of_names(&[&name]);
            let text = path.to_string();
            prop_assert!(!text.contains(char::is_control));
            prop_assert_eq!(VolumePath::parse(text.as_bytes()), path);
        }
    }
}
