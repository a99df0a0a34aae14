//! The name of a database or a table, as it is typed and printed: `DB` or `DB.TABLE`, with SQL's backticks where needed.

use std::fmt;
use std::str::FromStr;

use pitr_rows::{catalog, sql};

const SYNTAX: &str = "use DB or DB.TABLE. Put a name that contains a dot or a backtick into backticks, and double each backtick in it";

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    /// The database.
    pub database: String,
    /// `None` for the database itself.
    pub table: Option<String>,
}

impl Name {
    /// The table to which a foreign key refers.
    pub(crate) fn of_parent(key: &catalog::ForeignKey) -> Self {
        Name {
            database: key.ref_schema.to_string(),
            table: Some(key.ref_table.to_string()),
        }
    }

    /// Returns whether TiDB takes both for the same name.
    pub fn matches(&self, other: &Name) -> bool {
        self.table.is_some() == other.table.is_some() && self.includes(other)
    }

    /// Returns whether `other` has this name, or is a table in the database of this name.
    pub fn includes(&self, other: &Name) -> bool {
        let is_same = |left: &str, right: &str| catalog::Name::new(left).matches(right);
        let has_table = match (&self.table, &other.table) {
            (Some(table), Some(other)) => is_same(table, other),
            (table, _) => table.is_none(),
        };
        has_table && is_same(&self.database, &other.database)
    }
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).ok_or_else(|| SYNTAX.to_owned())
    }
}

fn parse(text: &str) -> Option<Name> {
    let (database, rest) = split_part(text)?;
    let mut table = None;
    if !rest.is_empty() {
        let (part, rest) = split_part(rest.strip_prefix('.')?)?;
        table = Some(rest.is_empty().then_some(part)?);
    }
    Some(Name { database, table })
}

/// Returns the first part of a name without its quotes, and the text after it.
fn split_part(text: &str) -> Option<(String, &str)> {
    let Some(mut rest) = text.strip_prefix('`') else {
        let (part, rest) = text.split_at(text.find(['.', '`']).unwrap_or(text.len()));
        return (!part.is_empty()).then(|| (part.to_owned(), rest));
    };
    let mut part = String::new();
    loop {
        let (plain, after) = rest.split_once('`')?;
        part.push_str(plain);
        let Some(after) = after.strip_prefix('`') else {
            return (!part.is_empty()).then_some((part, after));
        };
        part.push('`');
        rest = after;
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(&self.database))?;
        match &self.table {
            Some(table) => write!(f, ".{}", quoted(table)),
            None => Ok(()),
        }
    }
}

/// A leading hyphen is quoted too, because it would begin a flag.
fn quoted(part: &str) -> String {
    if part.contains(['.', '`']) || part.starts_with('-') {
        sql::identifier(part)
    } else {
        part.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    #[test]
    fn a_name_is_read_as_it_is_printed() {
        for (text, database, table) in [
            ("shop", "shop", None),
            ("shop.order items", "shop", Some("order items")),
            ("`a.b`", "a.b", None),
            ("`a.b`.`c``d`", "a.b", Some("c`d")),
            ("````.订单", "`", Some("订单")),
            ("`-s`.t", "-s", Some("t")),
        ] {
            let parsed = name(text);
            assert_eq!(parsed.database, database);
            assert_eq!(parsed.table.as_deref(), table);
            assert_eq!(parsed.to_string(), text);
        }
        assert_eq!(name("`shop`.`orders`"), name("shop.orders"));
    }

    #[test]
    fn a_malformed_name_is_refused() {
        for text in [
            "", ".", "a.", ".b", "a.b.c", "`a", "``", "a`b", "`a`b", "a.`b`c",
        ] {
            assert!(text.parse::<Name>().is_err(), "{text}");
        }
    }

    #[test]
    fn case_is_ignored_and_a_database_includes_its_tables() {
        assert!(name("Shop.Ärger").matches(&name("shop.ärger")));
        assert!(name("SHOP").includes(&name("shop.orders")));
        assert!(!name("shop").matches(&name("shop.orders")));
        assert!(!name("shop.orders").includes(&name("shop")));
        assert!(!name("shop.orders").includes(&name("other.orders")));
    }
}
