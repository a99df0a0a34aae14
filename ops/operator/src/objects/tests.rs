//! Manifests against the types of the API, for the tests of all modules beside this one.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;

pub fn owner() -> Owner {
    Owner {
        kind: "ProtectedCluster".to_owned(),
        name: "main".to_owned(),
        uid: "u".to_owned(),
    }
}

/// The command of a Job, without the file for its result.
pub fn args_of(job: &Value) -> String {
    let args = job.pointer("/spec/template/spec/containers/0/args");
    let args = args.unwrap().as_array().unwrap().iter();
    let args: Vec<_> = args.map(|arg| arg.as_str().unwrap()).collect();
    assert_eq!(args[..2], ["--result-file", "/dev/termination-log"]);
    args[2..].join(" ")
}

/// Fails if the type of the API has no field of such a name: the API server would refuse or drop it.
pub fn assert_known_fields<K: Serialize + DeserializeOwned>(manifest: &Value) {
    let read: K = serde_json::from_value(manifest.clone()).unwrap();
    assert_eq!(&serde_json::to_value(read).unwrap(), manifest);
}

#[test]
fn only_the_manifest_that_was_applied_needs_no_other_write() {
    let manifest = |replicas: u8| {
        with_digest(json!({"metadata": {"name": "x"}, "spec": {"replicas": replicas}}))
    };
    let object: ObjectMeta = serde_json::from_value(manifest(1)["metadata"].clone()).unwrap();
    assert!(is_applied(&object, &manifest(1)));
    assert!(!is_applied(&object, &manifest(2)));
    assert!(!is_applied(&ObjectMeta::default(), &manifest(1)));
    assert!(!is_applied(&ObjectMeta::default(), &json!({})));
}

#[test]
fn long_names_stay_different() {
    let owner = |name: &str| Owner {
        name: name.to_owned(),
        ..owner()
    };
    assert_eq!(owner("main").name_of("log"), "main-log");
    let long = "a".repeat(100);
    let (one, other) = (
        owner(&format!("{long}1")).name_of("log"),
        owner(&format!("{long}2")).name_of("log"),
    );
    assert!(one.len() <= MAX_NAME && one != other, "{one} {other}");
    assert!(!owner("a.b").name_of("log").contains('.'));
    assert_ne!(owner("a.b").name_of("log"), owner("a-b").name_of("log"));
}
