//! `--result-file`: the last document that a verb prints, also in a file of at most 4096 bytes. Kubernetes shows such a file as the
//! termination message of a container, from where the operator reads how a command ended.

use std::fs;
use std::path::PathBuf;
use std::sync::OnceLock;

use pitr_failure::{Exit, Failure, FailureDocument};
use serde::Serialize;
use serde_json::{Map, Value};

use super::output;

/// What Kubernetes keeps of a termination message.
const MAX_BYTES: usize = 4096;

/// Where it goes: one for the process, as stdout is.
static FILE: OnceLock<PathBuf> = OnceLock::new();

/// Keeps the documents that are printed from now on. The file is emptied, because one from an earlier run would look like the result of
/// this one. It is not removed: Kubernetes mounts it.
pub fn keep_in(file: PathBuf) {
    let _ = fs::File::options().write(true).truncate(true).open(&file);
    let _ = FILE.set(file);
}

/// Replaces the document in the file. The verb has done its work by now, so a file that cannot be written is no failure.
pub fn keep(document: &impl Serialize) {
    let Some(file) = FILE.get() else {
        return;
    };
    let written = serde_json::to_value(document).map(fit).map_err(Into::into);
    if let Err(error) = written.and_then(|text| fs::write(file, text)) {
        output::say(&format!(
            "note: {} cannot be written: {error}",
            file.display()
        ));
    }
}

/// Replaces the document by a failure. A result that is only unverified stays, with the failure as its member `error`.
pub fn keep_failure(failure: &Failure) {
    let result = FILE
        .get()
        .filter(|file| failure.exit() == Exit::Unverified && file.is_file())
        .and_then(|file| serde_json::from_slice(&fs::read(file).ok()?).ok());
    match result {
        Some(Value::Object(result)) => keep(&Unverified {
            result,
            failure: failure.document(),
        }),
        _ => keep(&failure.document()),
    }
}

#[derive(Serialize)]
struct Unverified {
    #[serde(flatten)]
    result: Map<String, Value>,
    #[serde(flatten)]
    failure: FailureDocument,
}

/// The document in one line, without its largest members if it is too long. A failure is removed last.
fn fit(mut document: Value) -> String {
    loop {
        let text = document.to_string();
        let Value::Object(members) = &mut document else {
            return text;
        };
        if text.len() <= MAX_BYTES {
            return text;
        }
        let largest = members
            .iter()
            .max_by_key(|(name, value)| (*name != "error", value.to_string().len()));
        let Some(name) = largest.map(|(name, _)| name.clone()) else {
            return text;
        };
        members.remove(&name);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_long_document_loses_its_largest_members_and_stays_json() {
        let short = json!({"keys": 7, "verified": true});
        assert_eq!(fit(short.clone()), short.to_string());
        let mut long = short.clone();
        long["warnings"] = json!(["x".repeat(MAX_BYTES)]);
        long["notes"] = json!("y".repeat(MAX_BYTES));
        assert_eq!(fit(long), short.to_string());
    }
}
