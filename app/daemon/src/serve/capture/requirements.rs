//! Checks that a task can be captured before a session begins ([`pitr_operations::preflight`]).

use std::sync::Arc;

use pitr_cluster::tasks::Task;
use pitr_encryption::Keys;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::storage::keys_of_task;
use pitr_foundation::{juicefs, tikv_version};
use pitr_operations::preflight::{
    Command, FREQUENT_FLUSHES, ONE_WRITER_PER_STORE, Preflight, STABLE_TIKV,
};
use pitr_proto::metapb;
use pitr_storage::SharedStorage;
use pitr_timeline::archive;

use super::{Capture, second_writer};

/// Asks for requirements on behalf of one session.
pub(super) struct Requirements {
    capture: Arc<Capture>,
    preflight: Preflight,
}

impl Requirements {
    pub fn new(capture: Arc<Capture>) -> Self {
        let exceptions = capture.settings.exceptions.clone();
        Requirements {
            capture,
            preflight: Preflight::new(Command::Serve, exceptions),
        }
    }

    /// Fails if TiKV writes the same log itself.
    pub async fn check_writers(&mut self) -> Result<(), Failure> {
        let capture = &self.capture;
        let status_address = capture.settings.store_status_addr.as_deref();
        let alone =
            second_writer::refuse_second_writer(&capture.cluster, capture.store.id, status_address);
        self.preflight.require(&ONE_WRITER_PER_STORE, alone.await)
    }

    /// Fails if a log would begin on stores that can abort under it. Our `log start` refuses that too, and leaves its probe in the
    /// archive, so this is for tasks that other tools registered. A log that has `reached` a checkpoint ran before this process.
    pub async fn check_versions(
        &mut self,
        stores: &[metapb::Store],
        reached: Option<Ts>,
        archive: &SharedStorage,
    ) -> Result<(), Failure> {
        let Err(failure) = tikv_version::refuse_unsafe(stores) else {
            return Ok(());
        };
        if reached.is_some() || archive::info(archive.as_ref()).await?.start_probe.is_some() {
            self.preflight.continue_log();
        }
        let failure = failure
            .effect("nothing is captured; GC is blocked, so nothing is lost in the meantime");
        self.preflight.require(&STABLE_TIKV, Err(failure))
    }

    /// Fails if flushes are too rare for the history that GC leaves.
    pub async fn check_flushes(&mut self, task: &Task, now: Ts) -> Result<(), Failure> {
        let interval = self.capture.settings.log_backup.max_flush_interval.get();
        let cluster = &self.capture.cluster;
        let frequent = juicefs::refuse_rare_flushes(cluster, &task.ranges, now, interval);
        self.preflight.require(&FREQUENT_FLUSHES, frequent.await)
    }
}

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
