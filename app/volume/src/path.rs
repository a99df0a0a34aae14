//! Paths in a volume. A name can be any bytes except `/` and zero.
//!
//! In the text form, `\xNN` stands for one byte. It is used for bytes that are not UTF-8, for characters that control a terminal, and
//! for a backslash that would be read as such an escape. Everything else stands for itself.

use std::fmt::{self, Write as _};

/// An absolute path in a volume. It is displayed in its text form.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumePath(
    /// Each name follows a slash; empty for the root.
    Vec<u8>,
);

impl VolumePath {
    /// Reads the text form, or the bytes themselves. The first slash is optional.
    pub fn parse(text: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(text.len());
        let mut rest = text;
        while let Some(first) = rest.first() {
            let (byte, length) = escape_at(rest).map_or((*first, 1), |byte| (byte, 4));
            bytes.push(byte);
            rest = &rest[length..];
        }
        let mut names = Vec::new();
        for name in bytes.split(|byte| *byte == b'/') {
            match name {
                b"" | b"." => {}
                b".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        Self::of_names(&names)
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

/// Whether a character moves the cursor, or changes the direction of the text.
fn controls_terminal(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

impl fmt::Display for VolumePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape = |f: &mut fmt::Formatter<'_>, bytes: &[u8]| {
            bytes.iter().try_for_each(|byte| write!(f, "\\x{byte:02X}"))
        };
        if self.0.is_empty() {
            return f.write_char('/');
        }
        for chunk in self.0.utf8_chunks() {
            let text = chunk.valid();
            for (at, character) in text.char_indices() {
                let rest = &text.as_bytes()[at..];
                if controls_terminal(character) || escape_at(rest).is_some() {
                    escape(f, &rest[..character.len_utf8()])?;
                } else {
                    f.write_char(character)?;
                }
            }
            escape(f, chunk.invalid())?;
        }
        Ok(())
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
