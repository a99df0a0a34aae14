//! How a verb ends badly: one exit code and the four things a reader wants to know (what failed,
//! where, what it means for the data, what to do). Built by every verb, printed by `cli` alone.

use std::error::Error;
use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;

pub use pitr_capture::reporter::chain;
use pitr_format::Class;
use pitr_time::TimeError;
use rustix::io::Errno;
use schemars::JsonSchema;
use serde::Serialize;

use crate::objects::object_of;
use crate::{Advice, Code};

/// Exit codes of the binary. The numbers are a promise to scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Done.
    Ok = 0,
    /// A fault of ours.
    Internal = 1,
    /// Wrong arguments, or a time outside of what the archive has.
    Usage = 2,
    /// The configuration is wrong.
    Config = 3,
    /// Task, object or store does not exist.
    NotFound = 10,
    /// Locked, or in conflict with what is there (another cluster, another task, data in the way).
    Conflict = 11,
    /// Permission or credentials.
    Auth = 12,
    /// Damaged bytes were found.
    Damage = 20,
    /// The lag is over the limit, or nothing captures what is written now.
    Lag = 21,
    /// A hole in time or key range was found.
    Gap = 22,
    /// Done, but the proof could not be made.
    Unverified = 23,
    /// Done in part.
    Partial = 30,
    /// The world is not ready (PD or storage unreachable): try again.
    TryAgain = 75,
    /// Ended by a signal.
    Interrupted = 130,
}

/// Why a verb did not do its work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What kind of failure; the exit code follows from it.
    pub code: Code,
    /// What failed, in one line, with the cause.
    pub what: String,
    /// On which object, address or file; may be empty.
    pub place: String,
    /// What that means for the data.
    pub effect: String,
    /// What the reader can do.
    pub action: Advice,
    /// Boxed, because every result of the program has room for a failure.
    pub details: Box<Details>,
}

/// The facts of a [`Failure`] on which code depends, so that none has to examine the text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// The object or folder that is missing or damaged, relative to its storage.
    pub object: Option<String>,
    /// Whether the action ends with the advice to resume a restore.
    pub is_resumable: bool,
}

impl Failure {
    /// A failure with its code and what failed; effect and action are those of the code's page. Everything that a process does
    /// can fail for too few open files, so that is found here.
    pub fn new(code: Code, what: impl Into<String>) -> Self {
        Failure::build(code, what.into(), lacks_files())
    }

    /// A failure from an error and all its causes, each mentioned once.
    pub fn from_error(code: Code, error: &(dyn Error + 'static)) -> Self {
        let causes = || std::iter::successors(Some(error), |cause| (*cause).source());
        let mut io_errors = causes().filter_map(|cause| cause.downcast_ref::<io::Error>());
        // Some libraries keep only the text of an error. Then it is mostly still true.
        let is_out_of_files = io_errors.any(is_out_of_files) || lacks_files();
        let mut failure = Failure::build(code, chain(error), is_out_of_files);
        failure.details.object = causes().find_map(object_of).map(str::to_owned);
        failure
    }

    /// A fault of ours, such as a worker thread that ended early.
    pub fn internal(error: impl Error + 'static) -> Self {
        Failure::from_error(Code::Internal, &error)
    }

    /// A failure of a file or a directory on this machine.
    pub fn of_path(code: Code, path: &Path, what: impl fmt::Display) -> Self {
        Failure::new(code, what.to_string()).at(path.display().to_string())
    }

    fn build(code: Code, what: String, is_out_of_files: bool) -> Self {
        let code = match code {
            Code::Internal if is_out_of_files => Code::TooFewFiles,
            known => known,
        };
        let advice = if is_out_of_files {
            Code::TooFewFiles
        } else {
            code
        };
        Failure {
            code,
            what,
            place: String::new(),
            effect: code.page().effect.to_owned(),
            action: Advice::parse(advice.page().action),
            details: Box::default(),
        }
    }

    /// Code of the process.
    pub fn exit(&self) -> Exit {
        self.code.exit()
    }

    /// Adds where.
    #[must_use]
    pub fn at(mut self, place: impl Into<String>) -> Self {
        self.place = place.into();
        self
    }

    /// Records the object that is missing or damaged. The text does not change.
    #[must_use]
    pub fn of_object(mut self, object: impl Into<String>) -> Self {
        self.details.object = Some(object.into());
        self
    }

    /// Says the effect on the data more precisely than the code's page.
    #[must_use]
    pub fn effect(mut self, effect: impl Into<String>) -> Self {
        self.effect = effect.into();
        self
    }

    /// Says what to do more precisely than the code's page.
    #[must_use]
    pub fn action(mut self, action: impl Into<Advice>) -> Self {
        self.action = action.into();
        self.details.is_resumable = false;
        self
    }

    /// The same in one line, for logs and status pages.
    pub fn one_line(&self) -> String {
        let mut line = format!("{}: {}", self.code, self.what);
        if !self.place.is_empty() {
            line.push_str(&format!(" ({})", self.place));
        }
        for part in [&*self.effect, &*self.action] {
            line.push_str("; ");
            line.push_str(part.trim_end_matches('.'));
        }
        line
    }

    /// The same as a document, for `--json`.
    pub fn document(&self) -> FailureDocument {
        let exit = self.exit();
        FailureDocument {
            error: FailureBody {
                code: self.code.to_string(),
                title: self.code.page().title.to_owned(),
                message: self.what.clone(),
                place: self.place.clone(),
                effect: self.effect.clone(),
                hint: self.action.to_string(),
                class: match exit {
                    Exit::TryAgain => FailureClass::Retry,
                    _ => FailureClass::Permanent,
                },
                exit_code: exit as u8,
            },
        }
    }
}

/// What a verb with `--json` prints when it fails: one line, the last of stderr.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct FailureDocument {
    /// The failure.
    pub error: FailureBody,
}

/// A failure in words and codes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct FailureBody {
    /// `PITRnnnn`; `tikv-pitr explain CODE` prints its page.
    pub code: String,
    /// Title of that page.
    pub title: String,
    /// What failed, with its causes.
    pub message: String,
    /// On which object, address or file; may be empty.
    pub place: String,
    /// What it means for the data.
    pub effect: String,
    /// What to do.
    pub hint: String,
    /// Whether another try makes sense.
    pub class: FailureClass,
    /// Exit code of the process.
    pub exit_code: u8,
}

/// Whether another try makes sense.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FailureClass {
    /// The same call may succeed later.
    Retry,
    /// Something must be changed first.
    Permanent,
}

/// The code that a class of error means when nothing more special is known.
pub fn code_of(class: Class) -> Code {
    match class {
        Class::Retry | Class::Refresh => Code::NotReady,
        Class::Permanent => Code::Internal,
    }
}

/// Whether this process can open no more files now.
fn lacks_files() -> bool {
    File::open("/dev/null").is_err_and(|error| is_out_of_files(&error))
}

fn is_out_of_files(error: &io::Error) -> bool {
    let number = error.raw_os_error();
    [Errno::MFILE, Errno::NFILE]
        .map(|errno| Some(errno.raw_os_error()))
        .contains(&number)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error[{}]: {}", self.code, self.what)?;
        for (label, text) in [
            ("where", &*self.place),
            ("effect", &*self.effect),
            ("do", &*self.action),
        ] {
            if !text.is_empty() {
                write!(f, "\n  {label}: {text}")?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

impl From<TimeError> for Failure {
    fn from(error: TimeError) -> Self {
        Failure::from_error(Code::BadTime, &error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("outer failed")]
    struct Outer(#[source] Inner);

    #[derive(Debug, thiserror::Error)]
    #[error("inner reason")]
    struct Inner(#[source] Option<io::Error>);

    #[test]
    fn a_failure_says_what_where_effect_and_action_in_that_order() {
        let failure = Failure::new(Code::ArchiveDamaged, "slice is damaged")
            .at("v1/a.log")
            .effect("nothing was restored")
            .action("take another copy");
        assert_eq!(
            failure.to_string(),
            "error[PITR1407]: slice is damaged\n  where: v1/a.log\n  effect: nothing was restored\n  do: take another copy"
        );
        assert_eq!(
            failure.one_line(),
            "PITR1407: slice is damaged (v1/a.log); nothing was restored; take another copy"
        );
    }

    #[test]
    fn what_a_failure_does_not_say_itself_comes_from_the_page_of_its_code() {
        let page = Code::StorageFull.page();
        let document = Failure::new(Code::StorageFull, "no space").document().error;
        assert_eq!(
            (document.effect.as_str(), document.hint.as_str()),
            (page.effect, page.action)
        );
        assert_eq!(document.code, "PITR1205");
        assert_eq!(document.class, FailureClass::Retry);
        assert_eq!(document.exit_code, 75);
        let other = Failure::new(Code::TaskNotFound, "no task").document().error;
        assert_eq!(
            (other.class, other.exit_code),
            (FailureClass::Permanent, 10)
        );
    }

    #[test]
    fn too_few_open_files_are_named_with_what_to_do_whatever_failed_for_them() {
        let error = io::Error::from_raw_os_error(Errno::MFILE.raw_os_error());
        let unknown = Failure::from_error(Code::Internal, &error);
        assert_eq!(unknown.code, Code::TooFewFiles);
        let known = Failure::from_error(Code::ClusterUnreachable, &Outer(Inner(Some(error))));
        assert_eq!(known.code, Code::ClusterUnreachable);
        for failure in [unknown, known] {
            assert!(failure.action.contains("ulimit -n"), "{failure}");
        }
    }

    #[test]
    fn the_causes_of_an_error_are_said_once_each() {
        assert_eq!(chain(&Outer(Inner(None))), "outer failed: inner reason");
        assert_eq!(chain(&Inner(None)), "inner reason");
    }

    #[test]
    fn the_exit_codes_are_the_promised_numbers() {
        let codes = [
            (Exit::Ok, 0),
            (Exit::Internal, 1),
            (Exit::Usage, 2),
            (Exit::Config, 3),
            (Exit::NotFound, 10),
            (Exit::Conflict, 11),
            (Exit::Auth, 12),
            (Exit::Damage, 20),
            (Exit::Lag, 21),
            (Exit::Gap, 22),
            (Exit::Unverified, 23),
            (Exit::Partial, 30),
            (Exit::TryAgain, 75),
            (Exit::Interrupted, 130),
        ];
        for (exit, number) in codes {
            assert_eq!(exit as u8, number);
            let chosen = crate::codes::ALL.iter().any(|code| code.exit() == exit);
            assert_eq!(
                chosen,
                exit != Exit::Ok,
                "{exit:?} is the end of some failure"
            );
            let row = format!("\n| {number} |");
            let page = include_str!("../../../docs/conventions.md");
            assert!(
                page.contains(&row),
                "{number} is not in docs/conventions.md"
            );
        }
    }
}
