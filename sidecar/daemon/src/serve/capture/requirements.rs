//! Checks that a task can be captured before a session begins. [`super::source`] checks the cluster.

use pitr_buckets::storage::keys_of_task;
use pitr_cluster::tasks::Task;
use pitr_encryption::Keys;
use pitr_failure::Failure;

/// Refuses a task that cannot be done as it asks.
pub(super) fn check_task(task: &Task) -> Result<(), Failure> {
    keys_of_task(&task.info, &Keys::default()).map(drop)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_failure::Code;
    use pitr_proto::backup::stream_backup_task_security_config::Encryption;
    use pitr_proto::backup::{CipherInfo, StreamBackupTaskInfo, StreamBackupTaskSecurityConfig};
    use pitr_proto::encryptionpb::EncryptionMethod;

    use super::*;

    fn task(ranges: Vec<(Bytes, Bytes)>, info: StreamBackupTaskInfo) -> Task {
        Task {
            name: "t".to_owned(),
            info,
            ranges,
            paused: false,
        }
    }

    fn everything() -> Vec<(Bytes, Bytes)> {
        vec![(Bytes::new(), Bytes::from_static(&[0xFF; 32]))]
    }

    #[test]
    fn a_task_with_an_unsupported_method_is_refused() {
        let with_key = |method: EncryptionMethod, key: &'static [u8]| StreamBackupTaskInfo {
            security_config: Some(StreamBackupTaskSecurityConfig {
                encryption: Some(Encryption::PlaintextDataKey(CipherInfo {
                    cipher_type: method as i32,
                    cipher_key: Bytes::from_static(key),
                })),
            }),
            ..StreamBackupTaskInfo::default()
        };
        let check = |method, key| {
            check_task(&task(everything(), with_key(method, key))).map_err(|failure| failure.code)
        };
        assert_eq!(check(EncryptionMethod::Unknown, b""), Ok(()));
        assert_eq!(
            check(EncryptionMethod::Aes128Ctr, b"0123456789abcdef"),
            Ok(())
        );
        for method in [
            EncryptionMethod::Sm4Ctr,
            EncryptionMethod::Aes256Ctr,
            EncryptionMethod::Unknown,
        ] {
            assert_eq!(
                check(method, b"0123456789abcdef"),
                Err(Code::EncryptionUnsupported)
            );
        }
    }
}
