//! What a log needs, as one list.
//!
//! `log start`, `serve` and `check` ask for the same requirements with the same functions, so each limit and each sentence exists
//! once. They differ in what follows when a requirement is not met ([`REQUIREMENTS`]): `log start` must not begin a log that would
//! lose changes, `serve` continues a log that already runs, and `check` reports.
//!
//! ```text
//! preflight.require(&STABLE_TIKV, tikv_version::refuse_unsafe(&stores))?;   // fails, or keeps a warning, or nothing
//! ```

pub mod hazards;
pub mod own_log_backup;
pub mod prefix_overlap;
pub mod raw_writes;
pub mod report;
pub mod storage_contract;

use std::fmt;

/// Who asks whether a requirement is met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `log start`.
    LogStart,
    /// A sidecar that loads a task.
    Serve,
    /// `check`.
    Check,
}

/// What a command does when a requirement is not met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consequence {
    /// It fails.
    Refuse,
    /// It fails where a log would begin, and warns of a log that exists.
    RefuseNewLog,
    /// It warns.
    Warn,
    /// It does not ask.
    Ignore,
}

/// A flag of `log start` that accepts a requirement which is not met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exception {
    /// A TiKV that the task can crash, or that ignores its key.
    UnsafeVersion,
    /// RawKV keys that end a TiKV when they are written.
    RawKeys,
    /// A storage that does not keep two writers apart.
    SingleWriter,
}

impl Exception {
    /// As it is typed.
    pub fn flag(self) -> &'static str {
        match self {
            Exception::UnsafeVersion => "--allow-unsafe-version",
            Exception::RawKeys => "--allow-raw-keys",
            Exception::SingleWriter => "--single-writer",
        }
    }
}

/// One thing that a log needs.
#[derive(Debug, PartialEq, Eq)]
pub struct Requirement {
    /// What has to be true.
    pub what: &'static str,
    /// The error code if it is not.
    pub code: Code,
    /// What `log start` does then.
    pub log_start: Consequence,
    /// What a sidecar does with the task then.
    pub serve: Consequence,
    /// What `check` does then: a refusal is a failure in its list.
    pub check: Consequence,
    /// The flag that accepts it.
    pub exception: Option<Exception>,
}

use Consequence::{Ignore, Refuse, RefuseNewLog, Warn};
use pitr_failure::{Code, Failure};

/// Versions whose changes can be captured at all.
pub static SUPPORTED_TIKV: Requirement = Requirement {
    what: "every TiKV has a supported version",
    code: Code::TikvTooOld,
    log_start: Refuse,
    serve: Refuse,
    check: Refuse,
    exception: None,
};

/// Versions on which the task has no [hazard](hazards).
pub static STABLE_TIKV: Requirement = Requirement {
    what: "no TiKV can abort because of the task, or ignores its key or credentials",
    code: Code::UnsafeTikvVersion,
    log_start: Refuse,
    serve: RefuseNewLog,
    check: RefuseNewLog,
    exception: Some(Exception::UnsafeVersion),
};

/// Either sidecars write the log, or TiKV does.
pub static ONE_WRITER_PER_STORE: Requirement = Requirement {
    what: "a sidecar's TiKV does not write the same log itself",
    code: Code::TwoObservers,
    log_start: Warn,
    serve: Refuse,
    check: Ignore,
    exception: None,
};

/// Short RawKV keys end a TiKV whose changes are captured.
pub static HARMLESS_RAW_KEYS: Requirement = Requirement {
    what: "the regions of the log contain no RawKV data",
    code: Code::ShortRawKeys,
    log_start: Refuse,
    serve: Ignore,
    check: Ignore,
    exception: Some(Exception::RawKeys),
};

/// Where clients of JuiceFS move GC past our safepoints.
pub static FREQUENT_FLUSHES: Requirement = Requirement {
    what: "the log is flushed at least four times in the history that GC leaves",
    code: Code::FlushesTooRare,
    log_start: Refuse,
    serve: Refuse,
    check: Ignore,
    exception: None,
};

/// GC must not have removed what the log still has to read.
pub static KEPT_HISTORY: Requirement = Requirement {
    what: "GC has retained all changes after the checkpoint",
    code: Code::HistoryGone,
    log_start: Refuse,
    serve: Refuse,
    check: Refuse,
    exception: None,
};

/// Each flush replaces the checkpoint of its store.
pub static REPLACEABLE_OBJECTS: Requirement = Requirement {
    what: "objects in the storage can be replaced",
    code: Code::OverwriteForbidden,
    log_start: Refuse,
    serve: Warn,
    check: Refuse,
    exception: None,
};

/// Two tasks that begin one archive would mix their logs.
pub static SEPARATE_WRITERS: Requirement = Requirement {
    what: "the storage supports conditional writes (create only if absent)",
    code: Code::NoExclusiveWrites,
    log_start: RefuseNewLog,
    serve: Warn,
    check: Warn,
    exception: Some(Exception::SingleWriter),
};

/// See [`storage_contract`].
pub static CONSISTENT_STORAGE: Requirement = Requirement {
    what: "the storage shows changes at once, and supports ranges and multipart uploads",
    code: Code::StorageUnsuitable,
    log_start: RefuseNewLog,
    serve: Warn,
    check: Refuse,
    exception: None,
};

/// Retention deletes what is no longer needed.
pub static DELETABLE_OBJECTS: Requirement = Requirement {
    what: "objects in the storage can be deleted",
    code: Code::StorageDenied,
    log_start: Warn,
    serve: Warn,
    check: Warn,
    exception: None,
};

/// All of them.
pub static REQUIREMENTS: [&Requirement; 10] = [
    &SUPPORTED_TIKV,
    &STABLE_TIKV,
    &ONE_WRITER_PER_STORE,
    &HARMLESS_RAW_KEYS,
    &FREQUENT_FLUSHES,
    &KEPT_HISTORY,
    &REPLACEABLE_OBJECTS,
    &SEPARATE_WRITERS,
    &CONSISTENT_STORAGE,
    &DELETABLE_OBJECTS,
];

impl Requirement {
    /// What a command does if the requirement is not met: [`Refuse`], [`Warn`] or [`Ignore`]. `begins_log`: no log exists yet.
    pub fn consequence(&self, command: Command, begins_log: bool) -> Consequence {
        let consequence = match command {
            Command::LogStart => self.log_start,
            Command::Serve => self.serve,
            Command::Check => self.check,
        };
        match consequence {
            RefuseNewLog if begins_log => Refuse,
            RefuseNewLog => Warn,
            other => other,
        }
    }
}

/// A requirement that is not met, and that the command accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// Which one.
    pub requirement: &'static Requirement,
    /// What was found, and what to do.
    pub failure: Failure,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure {
            what,
            place,
            action,
            ..
        } = &self.failure;
        if !place.is_empty() {
            write!(f, "{place}: ")?;
        }
        write!(f, "{what}. {action}")
    }
}

/// Asks for requirements on behalf of one command.
#[derive(Debug)]
pub struct Preflight {
    command: Command,
    exceptions: Vec<Exception>,
    begins_log: bool,
    accepted: Vec<Shortfall>,
}

impl Preflight {
    /// For a command that was given these flags.
    pub fn new(command: Command, exceptions: Vec<Exception>) -> Self {
        Preflight {
            command,
            exceptions,
            begins_log: true,
            accepted: Vec::new(),
        }
    }

    /// The log exists: what would keep it from beginning is only worth a warning from now on.
    pub fn continue_log(&mut self) {
        self.begins_log = false;
    }

    /// Fails if the command must not continue. What it accepts is kept ([`Preflight::accepted`]). A failure with another code
    /// than the requirement's means that the answer is unknown, and is returned in any case.
    pub fn require(
        &mut self,
        requirement: &'static Requirement,
        result: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Err(failure) = result else {
            return Ok(());
        };
        if failure.code != requirement.code {
            return Err(failure);
        }
        let is_excepted = requirement
            .exception
            .is_some_and(|exception| self.accepts(exception));
        match requirement.consequence(self.command, self.begins_log) {
            Refuse | RefuseNewLog if !is_excepted => return Err(failure),
            Ignore => {}
            Refuse | RefuseNewLog | Warn => self.accepted.push(Shortfall {
                requirement,
                failure,
            }),
        }
        Ok(())
    }

    /// Whether the command was given this flag.
    pub fn accepts(&self, exception: Exception) -> bool {
        self.exceptions.contains(&exception)
    }

    /// What is not met and was accepted.
    pub fn accepted(self) -> Vec<Shortfall> {
        self.accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unmet(requirement: &Requirement) -> Result<(), Failure> {
        Err(Failure::new(requirement.code, "not met"))
    }

    #[test]
    fn the_advice_for_each_requirement_names_the_flag_that_accepts_it() {
        for requirement in REQUIREMENTS {
            if let Some(exception) = requirement.exception {
                let action = Failure::new(requirement.code, "").action;
                assert!(
                    action.contains(exception.flag()),
                    "{requirement:?}: {action}"
                );
            }
        }
    }

    #[test]
    fn a_flag_accepts_its_own_requirement_alone_and_leaves_a_warning() {
        for requirement in REQUIREMENTS {
            let mut plain = Preflight::new(Command::LogStart, Vec::new());
            let refuses = requirement.consequence(Command::LogStart, true) == Refuse;
            let required = plain.require(requirement, unmet(requirement));
            assert_eq!(required.is_err(), refuses, "{requirement:?}");
            let Some(exception) = requirement.exception else {
                continue;
            };
            let mut excepted = Preflight::new(Command::LogStart, vec![exception]);
            assert_eq!(excepted.require(requirement, unmet(requirement)), Ok(()));
            assert_eq!(excepted.accepted()[0].requirement, requirement);
        }
    }

    #[test]
    fn a_requirement_that_could_not_be_checked_is_never_accepted() {
        let mut preflight = Preflight::new(Command::Serve, vec![Exception::SingleWriter]);
        let failure = Failure::new(Code::PdFull, "no answer");
        for requirement in REQUIREMENTS {
            let required = preflight.require(requirement, Err(failure.clone()));
            assert_eq!(required, Err(failure.clone()), "{requirement:?}");
        }
        assert!(preflight.accepted().is_empty());
    }

    #[test]
    fn a_log_that_exists_is_warned_of_what_keeps_a_new_one_from_beginning() {
        let mut preflight = Preflight::new(Command::Serve, Vec::new());
        assert!(
            preflight
                .require(&STABLE_TIKV, unmet(&STABLE_TIKV))
                .is_err()
        );
        preflight.continue_log();
        assert_eq!(preflight.require(&STABLE_TIKV, unmet(&STABLE_TIKV)), Ok(()));
        assert_eq!(
            preflight.require(&HARMLESS_RAW_KEYS, unmet(&HARMLESS_RAW_KEYS)),
            Ok(())
        );
        let accepted = preflight.accepted();
        assert_eq!(accepted.len(), 1);
        assert!(accepted[0].to_string().starts_with("not met. Upgrade TiKV"));
    }
}
