//! The names of the files, as Dumpling escapes them and Lightning reads them. Source: `dumpling/export/prepare.go`.

use pitr_rows::catalog::{Database, Table};

use super::Format;

/// Leaves room for the longest suffix within the 255 bytes that file systems allow.
const MAX_STEM_BYTES: usize = 230;
/// What remains of a name that is too long. Two of them and their ids are within [`MAX_STEM_BYTES`].
const SHORTENED_BYTES: usize = 90;
/// It would be taken for the suffix of a schema file.
const SCHEMA: &[u8] = b"-schema";

/// The names of the files of one database or table.
pub(super) struct FileNames {
    stem: String,
    is_shortened: bool,
}

impl FileNames {
    pub fn of_database(database: &Database) -> Self {
        Self::of(&[(database.name.as_str(), database.id)])
    }

    pub fn of_table(database: &Database, table: &Table) -> Self {
        Self::of(&[
            (database.name.as_str(), database.id),
            (table.name.as_str(), table.id),
        ])
    }

    fn of(names: &[(&str, i64)]) -> Self {
        let join = |part: fn(&str, i64) -> String| {
            let parts: Vec<_> = names.iter().map(|(name, id)| part(name, *id)).collect();
            parts.join(".")
        };
        let whole = join(|name, _| escape(name).collect());
        let is_shortened = whole.len() > MAX_STEM_BYTES;
        FileNames {
            stem: if is_shortened { join(shorten) } else { whole },
            is_shortened,
        }
    }

    /// Returns whether the files have only the beginning of a name.
    pub fn is_shortened(&self) -> bool {
        self.is_shortened
    }

    pub fn schema(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.stem)
    }

    pub fn data(&self, number: usize, format: Format) -> String {
        format!("{}.{number:09}.{}", self.stem, format.as_str())
    }
}

/// Returns each character, or its escape sequence.
fn escape(name: &str) -> impl Iterator<Item = String> {
    name.char_indices().map(move |(at, character)| {
        let next = name.as_bytes().get(at..at + SCHEMA.len());
        let is_suffix = next.is_some_and(|next| next.eq_ignore_ascii_case(SCHEMA));
        if is_suffix || character < ' ' || "%\"*./:<>?\\|".contains(character) {
            format!("%{:02X}", u32::from(character))
        } else {
            character.to_string()
        }
    })
}

/// A name never contains a NUL, so the result differs from every name that is not shortened.
fn shorten(name: &str, id: i64) -> String {
    let mut kept = String::new();
    for piece in escape(name) {
        if kept.len() + piece.len() > SHORTENED_BYTES {
            return format!("{kept}%00{id}");
        }
        kept.push_str(&piece);
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::schema_files::SEQUENCE;

    #[test]
    fn names_are_escaped_as_dumpling_escapes_them() {
        for (database, table, expected) in [
            ("shop", "orders", "shop.orders"),
            ("..", "../x", "%2E%2E.%2E%2E%2Fx"),
            ("a-b", "t-Schema-view", "a-b.t%2DSchema-view"),
            (
                "100%",
                "a\n\"*:<>?\\|",
                "100%25.a%0A%22%2A%3A%3C%3E%3F%5C%7C",
            ),
            ("库 `", "é-é", "库 `.é-é"),
        ] {
            let names = FileNames::of(&[(database, 1), (table, 2)]);
            assert!(!names.is_shortened());
            assert_eq!(
                names.data(12, Format::Csv),
                format!("{expected}.000000012.csv")
            );
        }
    }

    #[test]
    fn long_names_fit_and_stay_distinct() {
        for character in ["表", "/", "😀"] {
            let long = character.repeat(63);
            let [first, second] = [("a", i64::MAX), ("b", i64::MAX - 1)].map(|(end, id)| {
                let table = format!("{long}{end}");
                FileNames::of(&[(long.as_str(), i64::MAX), (table.as_str(), id)])
            });
            assert!(first.is_shortened());
            assert!(first.schema(SEQUENCE).len() <= 255);
            assert_ne!(first.stem, second.stem);
        }
    }
}
