//! Every reader of one point in time, and the grades for which its answer is right.

use pitr_archive::verdict::Grade::{self, Exact, Inexact, Refused, Unproven};
use pitr_format::Ts;
use serde_json::Value;

use super::consumers;
use crate::command::{Ran, tikv_pitr};
use crate::system::{Cluster, Storage, copy_dir};

/// Declares an enum with the list of its variants, so that none can be left out.
macro_rules! listed {
    ($name:ident: $($variant:ident),+) => {
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum $name { $($variant),+ }
        impl $name {
            pub const ALL: &[$name] = &[$($name::$variant),+];
        }
    };
}
pub(super) use listed;

listed!(Reader: Gaps, Restore, VerifyRestore, Scan, Library, Pin, NewState, Promotion);

const ANY: &[Grade] = &[Exact, Unproven, Inexact, Refused];

pub fn fork(archive: &Storage) -> Storage {
    let copy = Storage::new();
    copy_dir(archive.dir(), copy.dir());
    copy
}

fn has_doubt(ran: &Ran) -> bool {
    let signs = [
        "completeness is unknown",
        "in a restore to a later time",
        "may be wrong",
    ];
    signs
        .iter()
        .any(|sign| ran.stderr.contains(sign) || ran.stdout.contains(sign))
}

/// Whether a command that exits with 23 says that the data only lacks a proof.
pub fn is_only_unproven(ran: &Ran) -> bool {
    ran.stderr.contains("PITR1539") || ran.stderr.contains("`--accept-doubts` accepts that")
}

/// The grade that a reader reports by its exit code.
pub fn grade_of(ran: &Ran) -> Grade {
    match ran.code {
        0 if has_doubt(ran) => panic!("a success with a doubt: {}", ran.stderr),
        0 => Exact,
        23 if is_only_unproven(ran) => Unproven,
        23 => Inexact,
        2 | 10 | 11 | 20 | 22 => Refused,
        other => panic!("exit {other}: {}", ran.stderr),
    }
}

impl Reader {
    /// Returns the grades with its output.
    pub fn ask(self, archive: &Storage, at: Ts, standby: Option<&Cluster>) -> (Vec<Grade>, String) {
        // No reader may rely on what another one has recorded.
        let (archive, target) = (fork(archive), Storage::new());
        let (url, time) = (archive.url(), at.to_string());
        let run = |args: &[&str]| tikv_pitr(&[args, &["-s", &url, "--at", &time]].concat());
        let ran = match (self, standby) {
            (Reader::Gaps, _) => run(&["gaps", "--json"]),
            (Reader::Restore, _) => run(&[
                "restore",
                "point",
                "--to",
                &format!("rocksdb:{}/db", target.dir().display()),
            ]),
            (Reader::VerifyRestore, _) => run(&["verify", "restore"]),
            (Reader::Scan, _) => run(&["scan"]),
            (Reader::Pin, _) => run(&["keep", "probe"]),
            (Reader::NewState, _) => run(&["keep", "probe", "--only"]),
            (Reader::Promotion, Some(standby)) => {
                run(&["standby", "promote", "--dry-run", "-u", &standby.pd()])
            }
            (Reader::Promotion, None) => return (ANY.to_vec(), String::new()),
            (Reader::Library, _) => {
                let answer = consumers::library(&url, Some(at));
                return (answer.grades, answer.output);
            }
        };
        // A pin delivers no data, so it only warns.
        if self == Reader::Pin && ran.code == 0 && has_doubt(&ran) {
            return (vec![Unproven, Inexact], ran.stderr);
        }
        // The standby has followed the log, and does not depend on that snapshot.
        let is_of_snapshot = ran.stderr.contains("an older version created the snapshot");
        if self == Reader::Promotion && ran.code == 0 && is_of_snapshot {
            return (vec![Unproven], ran.stderr);
        }
        let grades = match (self, grade_of(&ran)) {
            (Reader::Gaps, grade @ (Exact | Unproven | Inexact)) => {
                let report: Value = serde_json::from_str(&ran.stdout).unwrap();
                assert_eq!(report["verdict"], serde_json::json!(grade), "{report}");
                assert_eq!(report["verified"], grade == Exact, "{report}");
                vec![grade]
            }
            (Reader::NewState, Refused | Inexact) => vec![Unproven, Inexact, Refused],
            // A promotion cannot be undone, so it asks for consent wherever a change may have bypassed the log.
            (Reader::Promotion, Refused) if ran.stderr.contains("without the unlogged changes") => {
                vec![Unproven, Inexact]
            }
            (_, grade) => vec![grade],
        };
        (grades, format!("exit {}: {}", ran.code, ran.stderr))
    }
}
