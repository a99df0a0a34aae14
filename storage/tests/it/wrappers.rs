//! Methods of [`pitr_storage::Storage`] have defaults, because required methods would break the storages of library users. A wrapper
//! that inherits a default loses the operation, and the compiler does not notice: `replace` is refused as if the backend had none, or
//! the whole archive is listed where only its end is needed. So every storage in this repository implements all methods, or is listed
//! here. Storages and methods are both read from the sources, so that new ones are checked too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use pitr_test_support::workspace_root;

/// The defaults that a storage inherits on purpose.
const INHERITED_DEFAULTS: &[(&str, &[&str])] = &[
    // Backends. Only a directory has leftovers, and only a cloud can list folders or pages without visiting every object.
    ("CloudStorage", &["keys", "remove_leftovers"]),
    ("GeneratedStorage", &["folders", "keys", "remove_leftovers"]),
    ("PagedStorage", &["folders", "keys", "remove_leftovers"]),
    // A read-only view of a directory; keys are attached to it afterwards.
    (
        "ConfinedDirectory",
        &["folders", "keys", "remove_leftovers", "replace"],
    ),
    ("LocalStorage", &["folders", "keys"]),
    (
        "MemoryStorage",
        &["folders", "keys", "list_after", "remove_leftovers"],
    ),
    (
        "ModelStorage",
        &["folders", "keys", "remove_leftovers", "replace"],
    ),
    (
        "SimStorage",
        &[
            "folders",
            "keys",
            "list_after",
            "list_versions",
            "remove_leftovers",
        ],
    ),
    // A wrapper. The default of `folders` is slower but correct, and only the operator calls it, on a backend.
    ("GuardedArchive", &["folders"]),
    // Only `speed-test` and retention call `remove_leftovers`, and never through these.
    ("ChangedStorage", &["folders", "remove_leftovers"]),
    // No test encrypts through these.
    ("SimArchive", &["folders", "keys", "remove_leftovers"]),
    ("TestLog", &["folders", "keys", "remove_leftovers"]),
];

/// Collects the Rust files below any folder named `src`, however deep its crate is.
fn collect_sources(folder: &Path, in_src: bool, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        if entry.file_type().unwrap().is_dir() {
            // The released storages stand for those of library users, and inherit defaults on purpose.
            let is_skipped = entry.file_name().to_string_lossy().starts_with('.')
                || path.ends_with("tests/released")
                || (!in_src && path.ends_with("target"));
            if !is_skipped {
                collect_sources(&path, in_src || path.ends_with("src"), found);
            }
        } else if in_src && path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Splits code into words and braces, so that indentation, line breaks and paths do not matter.
fn tokens(source: &str) -> Vec<String> {
    let code: Vec<_> = source
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect();
    code.join("\n")
        .replace('{', " { ")
        .replace('}', " } ")
        .split(|c: char| !(c.is_alphanumeric() || "_{}".contains(c)))
        .filter(|token| !token.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The methods of the first block in `tokens`.
fn methods(tokens: &[String]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut depth = 0;
    for pair in tokens.windows(2) {
        match pair[0].as_str() {
            "{" => depth += 1,
            "}" if depth == 1 => break,
            "}" => depth -= 1,
            "fn" if depth == 1 => {
                names.insert(pair[1].clone());
            }
            _ => {}
        }
    }
    names
}

/// The name and the methods of each implementation of `Storage`.
fn implementations(source: &str) -> Vec<(String, BTreeSet<String>)> {
    let tokens = tokens(source);
    let mut found = Vec::new();
    for (at, words) in tokens.windows(3).enumerate() {
        if words[0] == "Storage" && words[1] == "for" {
            found.push((words[2].clone(), methods(&tokens[at..])));
        }
    }
    found
}

fn trait_methods() -> BTreeSet<String> {
    let tokens = tokens(include_str!("../../src/lib.rs"));
    let start = tokens
        .windows(2)
        .position(|words| words[0] == "trait" && words[1] == "Storage");
    methods(&tokens[start.unwrap()..])
}

#[test]
fn every_storage_of_this_repository_implements_what_has_a_default() {
    let all_methods = trait_methods();
    assert!(all_methods.contains("replace"), "{all_methods:?}");
    let mut listed: BTreeMap<_, _> = INHERITED_DEFAULTS.iter().copied().collect();
    let mut files = Vec::new();
    collect_sources(workspace_root(), false, &mut files);

    for file in files {
        for (name, implemented) in implementations(&fs::read_to_string(&file).unwrap()) {
            let inherited: Vec<_> = all_methods
                .difference(&implemented)
                .map(String::as_str)
                .collect();
            assert_eq!(
                inherited,
                listed.remove(name.as_str()).unwrap_or_default(),
                "{name} in {} inherits other defaults than INHERITED_DEFAULTS lists; a wrapper must forward them",
                file.display()
            );
        }
    }
    assert!(listed.is_empty(), "listed, but not found: {listed:?}");
}

#[test]
fn an_implementation_is_found_however_it_is_formatted() {
    let source = "
        mod inner {
            impl<S: Storage> pitr_storage::Storage
                for Wrapper<S>
            {
                // async fn replace() {}
                async fn get(&self) { fn nested() {} }
            }
            fn unrelated() {}
        }";
    let methods = BTreeSet::from(["get".to_owned()]);
    assert_eq!(implementations(source), [("Wrapper".to_owned(), methods)]);
}
