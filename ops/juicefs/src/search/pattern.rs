//! Shell patterns for paths in a volume.

use pitr_volume::path::{self, VolumePath};

/// Bytes that are not UTF-8 are compared as the characters from here on, which are for private use.
const INVALID_BYTES: u32 = 0x10_FE00;

/// A shell pattern for a path. Unless it begins with a slash, it may match the end of one. The Unicode form does not matter, and brackets
/// also match themselves, so every name matches when it is typed literally.
#[derive(Clone, Debug)]
pub struct Pattern {
    parts: Vec<Part>,
    folder: VolumePath,
    ignores_case: bool,
}

#[derive(Clone, Debug)]
enum Part {
    /// `**`: any number of names.
    Folders,
    /// One name that matches any of these.
    Name(Vec<glob::Pattern>),
}

impl Pattern {
    /// `\xNN` stands for one byte, as in a path.
    pub fn new(text: &str, ignores_case: bool) -> Self {
        let bytes = path::unescape(text.as_bytes());
        let mut names = path::split(&bytes);
        if !bytes.starts_with(b"/") {
            names.insert(0, b"**");
        }
        if names.last().is_some_and(|name| *name == b"**") {
            names.push(b"*");
        }
        let literal = names[..names.len().saturating_sub(1)]
            .iter()
            .take_while(|name| !name.contains(&b'*') && !name.contains(&b'?'))
            .count();
        let part = |name: &&[u8]| Part::new(&comparable(name, ignores_case));
        Pattern {
            parts: names.iter().map(part).collect(),
            folder: VolumePath::of_names(&names[..literal]),
            ignores_case,
        }
    }

    /// Whether a stored path matches.
    pub fn matches(&self, path: &VolumePath) -> bool {
        self.matches_from(0, path, 0)
    }

    /// The folder that the pattern names before its first wildcard and its last name. It is a typed path.
    pub fn folder(&self) -> &VolumePath {
        &self.folder
    }

    /// Whether a stored path matches if `stored`, which is above it, takes the place of [`Pattern::folder`].
    pub fn matches_below(&self, stored: &VolumePath, path: &VolumePath) -> bool {
        self.matches_from(self.folder.names().len(), path, stored.names().len())
    }

    fn matches_from(&self, mut part: usize, path: &VolumePath, mut name: usize) -> bool {
        let text = comparable(path.as_bytes(), self.ignores_case);
        let names: Vec<_> = text.split('/').skip(1).collect();
        // Where to continue if the last `**` has to take one more name.
        let mut retry = None;
        while let Some(current) = names.get(name) {
            match self.parts.get(part) {
                Some(Part::Folders) => {
                    part += 1;
                    retry = Some((part, name + 1));
                }
                Some(Part::Name(readings)) if readings.iter().any(|it| it.matches(current)) => {
                    (part, name) = (part + 1, name + 1);
                }
                _ => {
                    let Some(position) = retry else {
                        return false;
                    };
                    (part, name) = position;
                    retry = Some((part, name + 1));
                }
            }
        }
        part == self.parts.len()
    }
}

impl Part {
    fn new(name: &str) -> Self {
        if name == "**" {
            return Part::Folders;
        }
        // The library refuses `**` within a name.
        let mut characters: Vec<_> = name.chars().collect();
        characters.dedup_by(|one, other| (*one, *other) == ('*', '*'));
        let text: String = characters.into_iter().collect();
        let mut readings = vec![text.replace('[', "[[]"), text];
        readings.dedup();
        let valid = readings.iter().flat_map(|text| glob::Pattern::new(text));
        Part::Name(valid.collect())
    }
}

/// Returns the text in which a pattern and a path are compared.
fn comparable(bytes: &[u8], ignores_case: bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        let invalid = chunk.invalid().iter();
        text.extend(invalid.filter_map(|byte| char::from_u32(INVALID_BYTES + u32::from(*byte))));
    }
    if ignores_case {
        // The form of a sigma depends on what follows it, which may be a wildcard.
        text = text.to_lowercase().replace('ς', "σ");
    }
    String::from_utf8_lossy(&path::composed(text.as_bytes())).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, path: &str) -> bool {
        Pattern::new(pattern, false).matches(&VolumePath::parse(path.as_bytes()))
    }

    #[test]
    fn a_pattern_matches_whole_names_at_the_end_of_a_path() {
        let path = "/a/Büro/plan.txt";
        for text in [
            "plan.txt",
            "*.txt",
            "B?ro/*",
            "/a/*/p*",
            "/a/**",
            "/**/plan.[st]xt",
            "a/**/plan.txt",
        ] {
            assert!(matches(text, path), "{text}");
        }
        for text in ["plan", "lan.txt", "/plan.txt", "/a/*.txt", "BÜRO/*", "a"] {
            assert!(!matches(text, path), "{text}");
        }
        assert!(!matches("/a/**", "/a"));
        assert!(Pattern::new("BÜRO/*", true).matches(&VolumePath::parse(path.as_bytes())));
    }

    #[test]
    fn every_name_matches_itself() {
        for name in [
            "a[1].txt", "[a", "a]", "[!]", "a**b", "***", "**", "a?", "{a,b}", r"a\b", r"f\xFCr",
            "a\u{A0}b", r"a\x20",
        ] {
            let path = format!("/{name}/{name}");
            assert!(matches(name, &path) && matches(&path, &path), "{name}");
        }
        assert!(matches("/photos [2020]/[ab]*", "/photos [2020]/a.jpg"));
        assert!(matches("*[final]*", "/plan [final].txt"));
        assert!(!matches(r"f\xFCr", r"/f\xFDr"));
    }

    #[test]
    fn the_unicode_form_does_not_matter() {
        let forms = ["r\u{E9}sum\u{E9}", "re\u{301}sume\u{301}"];
        for path in forms {
            for pattern in [forms[0], forms[1], "r?sum?"] {
                assert!(matches(pattern, path), "{pattern} {path}");
            }
            assert!(Pattern::new("R\u{C9}S*", true).matches(&VolumePath::parse(path.as_bytes())));
            assert!(!matches("resume", path));
        }
    }
}
