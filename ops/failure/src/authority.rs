//! What an operator reads when this process must not write ([`pitr_authority`]).

use pitr_authority::AuthorityError;
use pitr_format::Ts;
use pitr_format::backup_meta::BackupMetaError;

use crate::{Code, Failure, NextCommand, advice, command};

impl From<AuthorityError> for Failure {
    fn from(error: AuthorityError) -> Self {
        let what = error.to_string();
        match error {
            AuthorityError::Seat(error) => error.into(),
            AuthorityError::Etcd(error) => error.into(),
            AuthorityError::Task(error) => error.into(),
            AuthorityError::Storage(error) => error.into(),
            AuthorityError::Archive(error) => error.into(),
            AuthorityError::Claim(error) => Failure::from_error(Code::Internal, &error),
            AuthorityError::Head { place, error } => {
                let code = match error {
                    BackupMetaError::Damaged(_) => Code::ArchiveDamaged,
                    BackupMetaError::Snapshot { .. } | BackupMetaError::TooLarge(_) => {
                        Code::NotALog
                    }
                };
                Failure::from_error(code, &error).at(place)
            }
            AuthorityError::Forked {
                uri,
                reached,
                known,
                was_stopped,
            } => {
                let place = format!(
                    "{}; the log of this cluster ends at {}",
                    reaches(&uri, reached),
                    pitr_time::line(known)
                );
                let failure = Failure::new(Code::HistoryForked, what).at(place);
                if !was_stopped {
                    return failure;
                }
                failure.action(
                    "if another tool has logged this same cluster there since (`br log start`, an older version of \
                     tikv-pitr), add `--same-history`; if the cluster's disks were rolled back, start a new log in an \
                     empty storage",
                )
            }
            AuthorityError::Closed { uri, reached } | AuthorityError::SetBack { uri, reached } => {
                Failure::new(Code::HistoryForked, what).at(reaches(&uri, reached))
            }
            AuthorityError::WrittenByOthers { uri, since } => {
                let place = format!("{uri}, since {}", pitr_time::line(since));
                Failure::new(Code::HistoryForked, what).at(place)
            }
            AuthorityError::OtherPd { uri, .. } => Failure::new(Code::ArchiveHeld, what).at(uri),
            AuthorityError::MayStillWrite { uri, .. } => Failure::new(Code::ArchiveHeld, what)
                .at(uri)
                .effect("changes are still read, and will be written later")
                .action("wait; if the condition persists, a copy of this cluster is writing there"),
            AuthorityError::GrantExpired { uri } => Failure::new(Code::ClaimExpired, what)
                .at(uri)
                .effect("changes are still read, and will be written later")
                .action(
                    advice!["check that the storage accepts writes (", command!["check", Cluster], "), and that the sidecars can reach each other"],
                ),
            AuthorityError::Contended { uri, .. } => Failure::new(Code::NotReady, what).at(uri),
            AuthorityError::OtherCluster { uri, .. } => {
                Failure::new(Code::OtherClustersArchive, what)
                    .at(uri)
                    .effect("nothing was written")
                    .action("use a separate storage for each cluster")
            }
            AuthorityError::NoBackupMeta { uri } => Failure::new(Code::NoBackupMeta, what)
                .at(uri)
                .effect("nothing is written there; the checkpoint does not advance")
                .action(
                    advice!["mount the storage. The coordinator writes a lost `backupmeta` again if the archive has a catalog. Otherwise run ", NextCommand::log_stop("NAME"), ", then ", command!["log start", Cluster, "--task-name NAME", Archive], " with the same storage"],
                ),
            AuthorityError::TaskReplaced => Failure::new(Code::TaskReplaced, what),
        }
    }
}

fn reaches(uri: &str, reached: Ts) -> String {
    format!("{uri}, which ends at {}", pitr_time::line(reached))
}
