//! Whether the disk has room for a restore: asked before its first byte, since it could be full after hours.

use std::io;
use std::path::Path;

use rustix::fs::statvfs;

use crate::restore::error::RestoreError;
use crate::restore::options::RestoreOptions;

/// Refuses a directory that cannot hold `bytes` bytes of records, sorted and as SST files.
pub(super) fn check(dir: &Path, bytes: u64, options: &RestoreOptions) -> Result<(), RestoreError> {
    let Some(free) = free(dir) else {
        return Ok(());
    };
    let need = bytes.saturating_mul(2);
    if need <= free {
        return Ok(());
    }
    let (free, need) = (free >> 20, (need >> 20) + 1);
    let what = format!("{free} MiB are free, and the restore needs {need} MiB");
    Err(RestoreError::TempDir {
        path: options.temp_dir.clone(),
        source: io::Error::new(io::ErrorKind::StorageFull, what),
    })
}

/// Bytes that this user may still write; `None` where the file system does not tell.
fn free(dir: &Path) -> Option<u64> {
    let told = statvfs(dir).ok().filter(|told| told.f_blocks > 0)?;
    Some(told.f_bavail.saturating_mul(told.f_frsize))
}
