//! The limits of a worker, as docs/guides/restore-workers.md lists them, and the division of its memory.

use std::time::Duration;

use pitr_restore_worker::service::ImportLimits;

/// Any gRPC message: 4 MiB of an upload, with its framing.
pub(super) const MESSAGE_BYTES: usize = (4 << 20) + 1024;
/// A request that may have to wait for its turn.
pub(super) const REQUEST_BYTES: usize = 1 << 20;
pub(super) const SLICES_PER_REQUEST: usize = 1024;
pub(super) const FILES_PER_REQUEST: usize = 128;
pub(super) const FILE_BYTES: u64 = 4 << 30;
/// Running and waiting requests.
pub(super) const REQUESTS: usize = 128;
/// Callers that are used to TiKV download on every peer, but only the leader's worker ingests its copy.
pub(super) const FILE_LIFETIME: Duration = Duration::from_secs(30 * 60);

/// `restore.memory-budget`. A quarter of it remains for the buffers of running requests.
#[derive(Clone, Copy)]
pub(super) struct Memory(pub u64);

impl Memory {
    /// What requests reserve their data from.
    pub fn data(self) -> u64 {
        self.0 / 8 * 5
    }

    pub fn rocksdb(self) -> usize {
        (self.0 / 8) as usize
    }

    /// One log slice with its stored and its decrypted form.
    pub fn slice(self) -> u64 {
        self.0 / 2
    }

    pub fn running_requests(self) -> usize {
        (self.0 / (64 << 20)).clamp(1, 16) as usize
    }

    pub fn import_limits(self) -> ImportLimits {
        ImportLimits {
            cache_bytes: self.0 / 8,
            max_slice_bytes: self.slice(),
            ..ImportLimits::default()
        }
    }
}
