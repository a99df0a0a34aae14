//! JSON as this binary prints it. JavaScript, jq 1.6 and spreadsheets keep 15 to 17 digits of a number, and a TSO has 18:
//! a restore to a rounded one may include what it should undo. So each such number stands there twice, `tso` as a number and
//! `tso_str` as a string.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::Serializer;
use serde_json::ser::{CompactFormatter, Formatter, PrettyFormatter};

/// The name of the string ends so.
const ENDING: &str = "_str";
/// Largest number up to which all are exact there.
const MAX_EXACT: u64 = 1 << 53;
/// Fields with timestamps that do not end with `_ts`, and ids that are as long.
const LONG: [&str; 12] = [
    "central_global",
    "checkpoint",
    "cluster_id",
    "gc_fence",
    "gc_safe_point",
    "global",
    "lowest",
    "now",
    "safe_point",
    "target",
    "ts",
    "tso",
];

/// Whether numbers of a field stand there as strings too, also small ones.
fn is_long(field: &str) -> bool {
    field.ends_with("_ts") || LONG.contains(&field)
}

/// One document on several lines.
pub fn pretty(value: &impl Serialize) -> serde_json::Result<String> {
    text(value, PrettyFormatter::new())
}

/// One document on one line.
pub fn line(value: &impl Serialize) -> serde_json::Result<String> {
    text(value, CompactFormatter)
}

fn text(value: &impl Serialize, layout: impl Formatter) -> serde_json::Result<String> {
    let mut text = Vec::new();
    let formatter = WithStrings {
        layout,
        in_name: false,
        name: String::new(),
        number: None,
    };
    value.serialize(&mut Serializer::with_formatter(&mut text, formatter))?;
    String::from_utf8(text).map_err(serde::ser::Error::custom)
}

/// Adds the strings to what another formatter writes.
struct WithStrings<F> {
    layout: F,
    in_name: bool,
    /// Of the field that is being written, in JSON's spelling.
    name: String,
    /// What that field holds, if it is a number.
    number: Option<u64>,
}

impl<F: Formatter> Formatter for WithStrings<F> {
    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        self.in_name = true;
        self.name.clear();
        self.layout.begin_object_key(out, first)
    }

    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        out: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        if self.in_name {
            self.name.push_str(fragment);
        }
        self.layout.write_string_fragment(out, fragment)
    }

    fn end_object_key<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.in_name = false;
        self.layout.end_object_key(out)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.number = None;
        self.layout.begin_object_value(out)
    }

    fn write_u64<W: ?Sized + Write>(&mut self, out: &mut W, value: u64) -> io::Result<()> {
        self.number = Some(value);
        self.layout.write_u64(out, value)
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.end_object_value(out)?;
        let Some(number) = self.number.take() else {
            return Ok(());
        };
        if number <= MAX_EXACT && !is_long(&self.name) {
            return Ok(());
        }
        self.layout.begin_object_key(out, false)?;
        write!(out, "\"{}{ENDING}\"", self.name)?;
        self.layout.end_object_key(out)?;
        self.layout.begin_object_value(out)?;
        write!(out, "\"{number}\"")?;
        self.layout.end_object_value(out)
    }

    fn begin_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.begin_array(out)
    }

    fn end_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        // A number in a list is not the value of the field.
        self.number = None;
        self.layout.end_array(out)
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        self.layout.begin_array_value(out, first)
    }

    fn end_array_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.end_array_value(out)
    }

    fn begin_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.begin_object(out)
    }

    fn end_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.end_object(out)
    }
}

pub mod schema {
    //! The strings in the schemas of the documents.

    use schemars::Schema;
    use schemars::transform::Transform;
    use serde_json::{Value, json};

    use super::*;

    /// Describes them beside the numbers.
    #[derive(Clone, Debug)]
    pub struct AddStrings;

    impl Transform for AddStrings {
        fn transform(&mut self, schema: &mut Schema) {
            schemars::transform::transform_subschemas(self, schema);
            let Some(fields) = schema.get_mut("properties").and_then(Value::as_object_mut) else {
                return;
            };
            let long = fields
                .iter()
                .filter(|(name, field)| is_long(name) && field["format"] == "uint64");
            // Where the number is null there is no string.
            let long = long.map(|(name, field)| (name.clone(), field["type"] == "integer"));
            let mut always = Vec::new();
            for (name, is_always_there) in long.collect::<Vec<_>>() {
                let text = json!({
                    "description": format!("`{name}` as a string, which no program rounds."),
                    "type": "string"
                });
                fields.insert(format!("{name}{ENDING}"), text);
                always.extend(is_always_there.then_some(name));
            }
            if let Some(required) = schema.get_mut("required").and_then(Value::as_array_mut) {
                for name in always {
                    let with = Value::from(format!("{name}{ENDING}"));
                    if required.contains(&name.into()) && !required.contains(&with) {
                        required.push(with);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_ts_stands_there_as_a_string_too() {
        let document = json!({
            "counts": [1, 2],
            "empty": {},
            "list": [{"start_ts": 470_630_700_887_572_481_u64}],
            "name": "x",
            "ts": {"tso": 470_630_700_887_572_481_u64, "utc": "2026"},
            "unheard_of": 470_630_700_887_572_481_u64,
            "checkpoint": 0,
            "checkpoint_of": null,
            "records": 7,
            "target": [470_630_700_887_572_481_u64],
        });
        let mut expected = document.clone();
        let text = "470630700887572481";
        expected["list"][0]["start_ts_str"] = text.into();
        expected["ts"]["tso_str"] = text.into();
        expected["unheard_of_str"] = text.into();
        expected["checkpoint_str"] = "0".into();
        for printed in [line(&document).unwrap(), pretty(&document).unwrap()] {
            assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected);
        }
        let small = json!({"ts": {"tso": 9}, "x": "y"});
        assert_eq!(
            line(&small).unwrap(),
            r#"{"ts":{"tso":9,"tso_str":"9"},"x":"y"}"#
        );
        let lines =
            "{\n  \"ts\": {\n    \"tso\": 9,\n    \"tso_str\": \"9\"\n  },\n  \"x\": \"y\"\n}";
        assert_eq!(pretty(&small).unwrap(), lines);
    }
}
