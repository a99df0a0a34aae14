//! How restores fail: the code, and what the target holds then.

use pitr_format::Class;
use pitr_restore_worker::target::TargetError;
use pitr_restore_worker::{PlanError, RestoreError};

use crate::{Code, Exit, Failure, NextCommand, advice, code_of, code_of_storage, command};

/// What to do with a target that holds a part of the data.
const RESUME: &str = "run the command again, which resumes the restore";

/// Why an archive or a moment cannot be restored.
pub fn plan_failure(error: PlanError) -> Failure {
    let code = match &error {
        PlanError::NoBackupMeta { .. } => Code::NoBackupMeta,
        PlanError::NoCheckpoint { .. } => Code::NoCheckpoint,
        PlanError::OutsideWindow { .. } => Code::OutsideWindow,
        PlanError::NotProvenEmpty { .. } => Code::NotProvenEmpty,
        PlanError::Unsupported { .. } => Code::UnsupportedArchive,
        PlanError::Damage(damage) if damage.is_newer() => Code::NewerArchive,
        PlanError::Damage(_) => Code::ArchiveDamaged,
        PlanError::Storage(error) => code_of_storage(error),
        PlanError::TooLittleMemory { .. } => Code::TooLittleMemory,
        PlanError::TempDir { .. } => Code::BadTempDir,
        PlanError::Gap { .. } => Code::ArchiveIncomplete,
        other => code_of(other.class()),
    };
    let failure = Failure::from_error(code, &error).effect("nothing was written");
    match error {
        PlanError::OutsideWindow { min, max, .. } => failure
            .at(format!(
                "the window is {} to {}",
                pitr_time::line(min),
                pitr_time::line(max)
            ))
            .action(advice![
                "choose a time inside the window, or `latest`; ",
                command!["log metadata", Archive],
                " shows the times that can be restored"
            ]),
        PlanError::NoCheckpoint { uri } => {
            let what = "waiting for the first flush: the archive has no checkpoint yet";
            Failure::new(code, what).at(uri).effect("nothing can be checked or restored yet").action(
                advice!["try again after the first flush; ", command!["log status", Cluster], " shows the progress. If this is a copy of an archive, also copy `v1/global_checkpoint/`"],
            )
        }
        PlanError::TempDir { path, source } => {
            Failure::new(code, format!("cannot write a temporary file: {source}"))
                .at(path.display().to_string())
                .effect("nothing was written")
                .action("set `--temp-dir` to a writable directory with enough free space")
        }
        PlanError::Damage(damage) if !damage.is_newer() => failure.action(advice![
            command!["verify data", Archive],
            " lists all damaged objects, and ",
            NextCommand::archive_repair(),
            " replaces them"
        ]),
        _ => failure,
    }
}

/// Why a restore failed that had begun. `touched`: the target was asked to take something; `written`: the records that it
/// confirmed by then.
pub fn restore_failure(error: &RestoreError, touched: bool, written: u64) -> Failure {
    let code = match error {
        RestoreError::Damage(_) => Code::ArchiveDamaged,
        RestoreError::NotProven(_) => Code::TargetDiffers,
        RestoreError::Cut(error) if error.is_damage() => Code::ArchiveDamaged,
        RestoreError::Storage(error) => code_of_storage(error),
        RestoreError::TooLittleMemory { .. } => Code::TooLittleMemory,
        _ if touched => Code::RestoredInPart,
        error if error.is_of_temp_dir() => Code::BadTempDir,
        other => code_of(other.class()),
    };
    let failure = Failure::from_error(code, error);
    let first = if error.is_of_temp_dir() {
        Failure::from_error(Code::BadTempDir, error).action
    } else {
        failure.action.clone()
    };
    let failure = partial(failure, touched, written);
    // A disk or a limit of this machine would end the next restore as well.
    if touched && *first != *code.page().action {
        let action = advice![first, " Then ", &failure.action];
        return Failure { action, ..failure };
    }
    failure
}

/// Passes a failure through the library, whose caller gets it back with [`TargetError::original`].
pub fn target_error(failure: &Failure) -> TargetError {
    let class = match failure.exit() {
        Exit::TryAgain => Class::Retry,
        _ => Class::Permanent,
    };
    TargetError::new(class, &failure.what).caused_by(failure.clone())
}

/// The failure of a restore that a signal ended.
pub fn interrupted(touched: bool, written: u64) -> Failure {
    let failure = Failure::new(Code::Interrupted, "the restore was ended by a signal");
    partial(failure, touched, written)
}

/// The same failure for a restore of one volume: others use the cluster, and the restore can be resumed.
pub fn of_volume(failure: Failure, volume: &str) -> Failure {
    let mut action = failure.action.clone();
    if failure.details.is_resumable {
        action = action.then(", or remove the volume: `--remove-volume --yes`");
    }
    let effect = format!("the volume {volume:?} may be partially restored: do not mount it");
    failure.effect(effect).action(action)
}

/// The failure of a restore that was not allowed to write any more.
pub fn stopped(reason: Failure, touched: bool, written: u64) -> Failure {
    let code = if touched {
        Code::RestoredInPart
    } else {
        reason.code
    };
    partial(Failure { code, ..reason }, touched, written)
}

fn partial(failure: Failure, touched: bool, written: u64) -> Failure {
    if !touched {
        return failure.effect("nothing was written to the target");
    }
    let effect = format!(
        "the target may be partially restored (confirmed records: {written}): do not use it"
    );
    let mut failure = failure.effect(effect).action(RESUME);
    failure.details.is_resumable = true;
    failure
}

#[cfg(test)]
mod tests {
    use std::io;

    use pitr_archive::merge::SortError;
    use pitr_restore_worker::cut::CutError;
    use pitr_restore_worker::sst::SstError;

    use super::*;

    /// A disk that fills up while runs are sorted, or files are made.
    fn full() -> [RestoreError; 2] {
        // ENOSPC
        let source = io::Error::from_raw_os_error(28);
        let message = format!("IO error: No space left on device: {source}");
        [
            RestoreError::Sort(SortError::Run {
                path: "/tmp/x/write-0.run".into(),
                action: "write",
                source,
            }),
            RestoreError::Cut(CutError::Sst(SstError {
                path: "/tmp/x/1_write.sst".into(),
                action: "finish",
                message,
            })),
        ]
    }

    #[test]
    fn too_few_open_files_are_mended_before_the_next_restore() {
        // EMFILE
        let source = io::Error::from_raw_os_error(24);
        let sorting = SortError::Run {
            path: "/tmp/x/write-0.run".into(),
            action: "create",
            source,
        };
        let failure = restore_failure(&RestoreError::Sort(sorting), true, 7);
        assert_eq!(failure.code, Code::RestoredInPart);
        for words in ["`ulimit -n", "resumes the restore"] {
            assert!(failure.action.contains(words), "{failure}");
        }
    }

    #[test]
    fn a_full_disk_is_named_with_the_flag_whatever_was_written_by_then() {
        for error in full() {
            let before = restore_failure(&error, false, 0);
            assert_eq!(before.code, Code::BadTempDir);
            let within = restore_failure(&error, true, 7);
            assert_eq!(within.code, Code::RestoredInPart);
            assert!(within.action.contains("resumes the restore"));
            let volume = of_volume(within.clone(), "photos");
            assert!(volume.action.contains("or remove the volume"), "{volume}");
            for failure in [before, within, volume] {
                assert!(failure.action.contains("`--temp-dir`"), "{failure}");
                assert!(failure.what.contains("No space left"), "{failure}");
            }
        }
    }

    #[test]
    fn a_read_only_temporary_directory_is_not_a_wrong_storage_url() {
        let failure = plan_failure(PlanError::TempDir {
            path: "/tmp/x".into(),
            source: io::Error::other("Read-only file system"),
        });
        assert_eq!(failure.code, Code::BadTempDir);
        assert!(failure.action.contains("`--temp-dir`"), "{failure}");
        assert!(failure.what.contains("Read-only"), "{failure}");
    }
}
