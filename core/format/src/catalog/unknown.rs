//! Preserves the members of a JSON document that this version does not know, at any depth.

use serde_json::{Map, Value};

/// The members that identify an entry of a list while its other members change. An entry without any is identified by its content.
const IDENTIFIERS: [&str; 7] = ["begin", "folder", "name", "object", "kind", "from", "start"];

/// The members that were lost when a document was decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unknown {
    members: Map<String, Value>,
    nested: Vec<(Child, Unknown)>,
}

/// A known part of an object or of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Child {
    Member(String),
    /// The entry with this [`identity`].
    Entry(Value),
}

impl Unknown {
    /// Returns what `stored` has and `known` lacks. `known` is the result of decoding and encoding `stored`.
    pub fn between(stored: &Value, known: &Value) -> Self {
        let mut unknown = Unknown::default();
        if stored == known {
            return unknown;
        }

        match (stored, known) {
            (Value::Object(stored), Value::Object(known)) => {
                for (name, value) in stored {
                    if let Some(known) = known.get(name) {
                        unknown.add(Child::Member(name.clone()), value, known);
                    } else {
                        unknown.members.insert(name.clone(), value.clone());
                    }
                }
            }
            (Value::Array(stored), Value::Array(known)) => {
                for (entry, known) in stored.iter().zip(known) {
                    unknown.add(Child::Entry(identity(known)), entry, known);
                }
            }
            _ => {}
        }
        unknown
    }

    fn add(&mut self, child: Child, stored: &Value, known: &Value) {
        let unknown = Unknown::between(stored, known);
        if !unknown.is_empty() {
            self.nested.push((child, unknown));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.nested.is_empty()
    }

    /// Adds the members to a document. Those of an entry that was removed are dropped with it.
    pub fn restore(&self, document: &mut Value) {
        for (child, unknown) in &self.nested {
            let found = match (child, &mut *document) {
                (Child::Member(name), Value::Object(members)) => members.get_mut(name),
                (Child::Entry(id), Value::Array(entries)) => {
                    entries.iter_mut().find(|entry| identity(entry) == *id)
                }
                _ => None,
            };
            if let Some(found) = found {
                unknown.restore(found);
            }
        }

        if let Value::Object(members) = document {
            for (name, value) in &self.members {
                members.entry(name).or_insert_with(|| value.clone());
            }
        }
    }
}

fn identity(entry: &Value) -> Value {
    let values: Vec<_> = IDENTIFIERS
        .iter()
        .filter_map(|name| entry.get(name))
        .cloned()
        .collect();

    if values.is_empty() {
        entry.clone()
    } else {
        Value::Array(values)
    }
}
