//! The fields of an object of TiDB Operator. Whatever the import does not take from here is reported, also fields that are added later.

use serde_json::Value;

/// Kubernetes and kubectl write these annotations themselves.
const GENERATED: &str = "kubectl.kubernetes.io/";
const OPTIONS: &str = "br.options";

/// A value that is set.
struct Field {
    /// Such as `backupTemplate.`; empty directly below `spec`.
    template: &'static str,
    /// Such as `br.rateLimit`, or `--s3.sse` for a flag in `br.options`.
    name: String,
    value: Value,
    is_taken: bool,
}

/// The fields of one object, in the order of their precedence.
pub(crate) struct Fields(Vec<Field>);

impl Fields {
    pub fn of(object: &Value) -> Self {
        let mut fields = Fields(Vec::new());
        let mut spec = object["spec"].clone();
        for template in ["logBackupTemplate.", "backupTemplate."] {
            let name = template.trim_end_matches('.');
            if let Some(value) = spec.as_object_mut().and_then(|spec| spec.remove(name)) {
                fields.add(template, "", &value);
            }
        }
        fields.add("", "", &spec);

        // The pods of a backup inherit them, and may get their cloud role that way.
        let annotations = object["metadata"]["annotations"].as_object();
        for (name, value) in annotations.into_iter().flatten() {
            if !name.starts_with(GENERATED) {
                fields.add("metadata.annotations.", name, value);
            }
        }
        fields
    }

    fn add(&mut self, template: &'static str, name: &str, value: &Value) {
        match value {
            Value::Object(members) => {
                let dot = if name.is_empty() { "" } else { "." };
                for (member, value) in members {
                    self.add(template, &format!("{name}{dot}{member}"), value);
                }
            }
            Value::Array(words) if name == OPTIONS => self.add_flags(template, words),
            Value::Null => {}
            Value::Array(items) if items.is_empty() => {}
            Value::String(text) if text.is_empty() => {}
            _ => self.0.push(Field {
                template,
                name: name.to_owned(),
                value: value.clone(),
                is_taken: false,
            }),
        }
    }

    /// A value follows its flag after `=` or a space, or as the next word.
    fn add_flags(&mut self, template: &'static str, words: &[Value]) {
        let text = |word: &Value| {
            word.as_str()
                .map_or_else(|| word.to_string(), str::to_owned)
        };
        let mut words = words.iter().map(text).peekable();
        while let Some(word) = words.next() {
            let (flag, value) = match word.split_once(['=', ' ']) {
                Some((flag, value)) => (flag, Some(value.trim().to_owned())),
                None => (&*word, words.next_if(|next| !next.starts_with('-'))),
            };
            // Anything else may be a secret.
            let name = if flag.starts_with('-') { flag } else { "-" };
            self.add(
                template,
                name,
                &value.map_or(Value::Bool(true), Value::String),
            );
        }
    }

    /// Returns the first value of a field as text, and marks it as imported.
    pub fn take(&mut self, name: &str) -> Option<String> {
        let value = self.peek(name)?;
        self.take_equal(name, &value);
        Some(value)
    }

    /// Returns the first value of a field as text.
    pub fn peek(&self, name: &str) -> Option<String> {
        let field = self.0.iter().find(|field| field.name == name)?;
        Some(field.text())
    }

    /// Marks a field as imported in each template in which it has this value.
    pub fn take_equal(&mut self, name: &str, value: &str) {
        for field in &mut self.0 {
            field.is_taken |= field.name == name && field.text() == value;
        }
    }

    /// Marks a field as dealt with, whatever its values.
    pub fn dismiss(&mut self, name: &str) {
        for field in &mut self.0 {
            field.is_taken |= field.name == name;
        }
    }

    /// The paths of the other fields. Their values may be secrets.
    pub fn remaining(&self) -> Vec<String> {
        let remaining = self.0.iter().filter(|field| !field.is_taken);
        remaining.map(Field::path).collect()
    }
}

impl Field {
    fn text(&self) -> String {
        let text = self.value.as_str();
        text.map_or_else(|| self.value.to_string(), str::to_owned)
    }

    fn path(&self) -> String {
        let Field { template, name, .. } = self;
        match name.starts_with('-') {
            true => format!("{template}{OPTIONS} {name}"),
            false => format!("{template}{name}"),
        }
    }
}
