//! Runs the binary and looks at what it said. Whatever is asked with `--json` is compared with
//! the schema in `docs/schemas/`, results and failures alike.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;

use jsonschema::Validator;
use parking_lot::Mutex;
use serde_json::Value;

use crate::system::Cluster;

/// Documents of which there is one a line.
const STREAMS: [&str; 11] = [
    "archive-cat",
    "archive-find",
    "diff",
    "history",
    "scan",
    "volumes-check",
    "volumes-find",
    "volumes-history",
    "volumes-ls",
    "volumes-recover",
    "volumes-undo",
];

/// What a run of `tikv-pitr` gave.
pub struct Ran {
    /// Exit code.
    pub code: i32,
    /// Data.
    pub stdout: String,
    /// Everything else.
    pub stderr: String,
}

impl Ran {
    /// Checks the code and that stderr contains each text.
    #[track_caller]
    pub fn fails_with(&self, code: i32, texts: &[&str]) {
        assert_eq!(self.code, code, "{}{}", self.stdout, self.stderr);
        for text in texts {
            assert!(self.stderr.contains(text), "no {text:?} in {}", self.stderr);
        }
    }

    /// Checks that it went well and gives its JSON document.
    #[track_caller]
    pub fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{}{}", self.stdout, self.stderr);
        serde_json::from_str(&self.stdout).expect(&self.stdout)
    }

    /// The document of a verb that shows how things stand: printed also where its exit code is that of a cluster
    /// which is not protected, or whose log has lost history.
    #[track_caller]
    pub fn shown(&self) -> Value {
        assert!(
            [0, 21, 22].contains(&self.code),
            "{}{}",
            self.stdout,
            self.stderr
        );
        serde_json::from_str(&self.stdout).expect(&self.stdout)
    }

    /// The failure that a verb with `--json` told, from the last line of stderr.
    #[track_caller]
    pub fn error(&self) -> Value {
        let last = self.stderr.lines().last().unwrap_or_default();
        let document: Value = serde_json::from_str(last).expect(&self.stderr);
        document["error"].clone()
    }
}

/// Runs the binary with these arguments to its end.
#[track_caller]
pub fn tikv_pitr(args: &[&str]) -> Ran {
    tikv_pitr_into(Stdio::piped(), args)
}

/// The same with its stdout elsewhere.
#[track_caller]
pub fn tikv_pitr_into(stdout: impl Into<Stdio>, args: &[&str]) -> Ran {
    let Output {
        status,
        stdout,
        stderr,
    } = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(args)
        .stdout(stdout)
        .env("TIKV_PITR_LOG", "warn")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("XDG_CACHE_HOME", cache_home())
        .output()
        .expect("the binary starts");
    let ran = Ran {
        code: status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&stdout).into_owned(),
        stderr: String::from_utf8_lossy(&stderr).into_owned(),
    };
    if args.contains(&"--json") {
        keeps_its_schema(args, &ran);
    }
    ran
}

/// The shell's `kill`, because the program of that name is not installed everywhere.
pub fn kill() -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", "kill \"$@\"", "kill"]);
    command
}

/// Where the binary keeps what it may read again.
pub fn cache_home() -> PathBuf {
    std::env::temp_dir().join("tikv-pitr-tests")
}

/// Runs a verb that takes `-u` beside the test.
pub fn in_background(cluster: &Cluster, args: &[&str]) -> JoinHandle<Ran> {
    let pd = cluster.pd();
    let args = args.iter().copied().chain(["-u", &pd]);
    let args: Vec<_> = args.map(str::to_owned).collect();
    std::thread::spawn(move || {
        let args: Vec<_> = args.iter().map(String::as_str).collect();
        tikv_pitr(&args)
    })
}

/// Stdout holds one document of the verb's schema, or nothing; a failure is told by the schema of
/// failures, with the code that the process ended with.
#[track_caller]
fn keeps_its_schema(args: &[&str], ran: &Ran) {
    let schema = schema_of(args);
    if STREAMS.contains(&&*schema) {
        for line in ran.stdout.lines() {
            fits(&schema, line);
        }
    } else if ran.code == 0 || !ran.stdout.is_empty() {
        fits(&schema, &ran.stdout);
    }
    if ran.code != 0 {
        fits("error", ran.stderr.lines().last().unwrap_or_default());
        assert_eq!(ran.error()["exit_code"], ran.code, "{}", ran.stderr);
    }
}

/// The schema of a verb: its words joined, as far as there is a schema of that name.
#[track_caller]
fn schema_of(args: &[&str]) -> String {
    if args.contains(&"--bursts") {
        return "volumes-history-bursts".to_owned();
    }
    let words: Vec<_> = args
        .iter()
        .take_while(|arg| !arg.starts_with('-'))
        .collect();
    let names = (1..=words.len()).rev().map(|n| {
        let words: Vec<_> = words[..n].iter().map(|word| **word).collect();
        words.join("-")
    });
    let mut names = names.filter(|name| schema_file(name).exists());
    names
        .next()
        .unwrap_or_else(|| panic!("no schema for {args:?}"))
}

fn schema_file(name: &str) -> PathBuf {
    let docs = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/schemas");
    docs.join(format!("{name}.json"))
}

/// A schema and its text. It is cached, because tests poll a command many times and compiling costs more than the command.
fn compiled_schema(name: &str) -> Arc<(Validator, String)> {
    type Schemas = BTreeMap<String, Arc<(Validator, String)>>;
    static CACHE: Mutex<Schemas> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock();
    let compiled = cache.entry(name.to_owned()).or_insert_with(|| {
        let text = std::fs::read_to_string(schema_file(name)).unwrap();
        let rules: Value = serde_json::from_str(&text).unwrap();
        Arc::new((jsonschema::validator_for(&rules).unwrap(), text))
    });
    Arc::clone(compiled)
}

/// Checks a JSON text against a schema of `docs/schemas/`.
#[track_caller]
pub fn fits(schema: &str, text: &str) {
    let document: Value = serde_json::from_str(text).unwrap_or_else(|e| panic!("{e}: {text}"));
    let compiled = compiled_schema(schema);
    let (validator, schema_text) = &*compiled;
    if let Err(error) = validator.validate(&document) {
        panic!("{schema}: {error} at {}: {text}", error.instance_path());
    }
    // The fields of a log line may have any name.
    if schema != "serve" {
        strings_are_described(&document, schema_text);
    }
}

/// Each long number has a string beside it, also in fields whose name nobody thought of: those have to be listed in
/// `sidecar/daemon/src/json.rs`, so that the schema has them.
#[track_caller]
fn strings_are_described(document: &Value, schema: &str) {
    match document {
        Value::Array(list) => list
            .iter()
            .for_each(|item| strings_are_described(item, schema)),
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_string = name.ends_with("_str");
                assert!(
                    !is_string || schema.contains(&format!("\"{name}\"")),
                    "{name}"
                );
                strings_are_described(value, schema);
            }
        }
        _ => {}
    }
}
