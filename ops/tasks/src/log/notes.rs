//! What `log start` says besides that the log was registered.

use std::fmt;
use std::time::UNIX_EPOCH;

use pitr_failure::{NextCommand, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::cloud::CloudLocation;
use pitr_tikv::source::Source;

/// Something that whoever starts a log should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The ranges were not empty, and the archive has no snapshot of what they held.
    OlderData,
    /// The archive exists and is continued from here, whatever `--start-ts` says.
    ContinuedFrom(Ts),
    /// The archive that this cluster had here is gone.
    ArchiveGone,
    /// The task runs already, with these arguments.
    AlreadyRunning,
    /// The task runs already, and has new credentials now.
    NewCredentials,
    /// An archive without a key ring is continued with a key.
    EncryptedFromNow,
    /// TiKV writes an encrypted log.
    KeysInMetas,
    /// The credentials in the URL are not stored in the task.
    CredentialsWithheld,
    /// The task runs already, and is paused.
    Paused {
        /// Its name.
        task: String,
    },
    /// The credentials in the URL of the storage end.
    TemporaryCredentials {
        /// When, in seconds since 1970, if that is known.
        end: Option<i64>,
    },
    /// A certificate authority in the URL of the storage is only known to this command.
    OwnAuthority {
        /// Who else has to know it.
        source: Source,
    },
    /// What another check has found, in its own words.
    Text(String),
}

impl Note {
    /// Notes on a storage in a cloud whose URL has what does not last as long as a log.
    pub(super) fn of_storage(place: &CloudLocation, source: Source) -> Vec<Note> {
        let mut notes = Vec::new();
        if let Some(keys) = place.temporary_keys() {
            let end = keys
                .end
                .and_then(|end| end.duration_since(UNIX_EPOCH).ok())
                .and_then(|end| i64::try_from(end.as_secs()).ok());
            notes.push(Note::TemporaryCredentials { end });
        }
        if place.ca_path().is_some() {
            notes.push(Note::OwnAuthority { source });
        }
        notes
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Note::OlderData => write!(f,
                "the ranges were not empty: the log contains only changes from now on. To protect the existing data, \
                 take a snapshot: {}", NextCommand::snapshot_create()
            ),
            Note::ContinuedFrom(end) => write!(
                f,
                "--start-ts is ignored: the archive exists and is continued from its end, {}",
                time::line(*end)
            ),
            Note::ArchiveGone => f.write_str(
                "this cluster had an archive here, which is gone: a new one was started. If its disk is just not \
                 mounted: stop the log, mount the disk, and start the log again",
            ),
            Note::AlreadyRunning => {
                f.write_str("the log is already running, and nothing was changed")
            }
            Note::NewCredentials => {
                f.write_str("the task was running: it continues with the new credentials or keys")
            }
            Note::EncryptedFromNow => f.write_str(
                "new objects are encrypted; those that were written without a key stay in plaintext until retention deletes them",
            ),
            Note::KeysInMetas => f.write_str(
                "TiKV writes the first and last key of each log file into its metadata without encryption. If keys are \
                 confidential, as the entries of a unique index can be, let sidecars write the log",
            ),
            Note::CredentialsWithheld => f.write_str(
                "the credentials in the URL are not stored in PD, so every `serve` needs this URL as `-s`, or credentials of \
                 its own. To store them in the task instead, add `--send-credentials-to-tikv`",
            ),
            Note::Paused { task } => write!(
                f,
                "it is paused: {} resumes it", command!["log resume", Cluster, "--task-name {task}"]
            ),
            Note::TemporaryCredentials { end } => {
                let when = match end {
                    Some(end) => format!("at {}", time::utc_second(*end)),
                    None => "within hours".to_owned(),
                };
                write!(
                    f,
                    "the storage's credentials are temporary: they expire {when}, which stops the log unless it gets new ones. For \
                     permanent access use a role (`role-arn`), or the identity of the processes that write the log"
                )
            }
            Note::OwnAuthority { source } => f.write_str(match source {
                Source::Cdc => {
                    "`ca-path` applies only to this command: set `storage.ca-path` in the configuration of every `serve`"
                }
                Source::Builtin | Source::Embedded => {
                    "`ca-path` applies only to this command: every TiKV must have the CA in its system trust store, \
                     and `serve` needs `storage.ca-path`"
                }
            }),
            Note::Text(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_storage::Location;

    use super::*;

    fn notes(url: &str) -> Vec<String> {
        match Location::parse(url).unwrap() {
            Location::Cloud(place) => {
                let notes = Note::of_storage(&place, Source::Cdc);
                notes.iter().map(ToString::to_string).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn temporary_credentials_are_reported_with_their_end_where_it_is_known() {
        let keys = "s3://b/p?access-key=a&secret-access-key=b";
        assert_eq!(notes(keys), [""; 0]);
        let note = notes(&format!("{keys}&session-token=t")).remove(0);
        assert!(
            note.contains("temporary") && note.contains("role-arn"),
            "{note}"
        );
        let sas = "azure://b?account-name=a&sas-token=se%3D2026-12-31T10%3A00%3A00Z%26sig%3Dx";
        let note = notes(sas).remove(0);
        assert!(
            note.contains("2026-12-31") && note.contains("10:00"),
            "{note}"
        );
        let note = notes("gcs://b?ca-path=/etc/ca.pem").remove(0);
        assert!(note.contains("`storage.ca-path`"), "{note}");
    }
}
