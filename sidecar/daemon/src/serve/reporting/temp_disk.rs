//! Reports when the disk for temporary files is full. Changes wait there while the storage is slow or away, and other programs may use
//! the same disk, so the quota alone says nothing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::statvfs;
use tokio::time::sleep;

use super::{BackgroundTask, Reports};

/// How often the disk is looked at.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A disk with less room is full: a file of waiting changes is larger.
const FULL_BELOW: u64 = 64 << 20;

/// Watches the disk of a folder until the result is dropped. `quota`: what the process may use of it; without one it writes nothing
/// there.
pub(in crate::serve) fn watch(
    folder: &Path,
    quota: u64,
    reports: &Reports,
) -> Option<BackgroundTask> {
    if quota == 0 {
        return None;
    }
    let (folder, reports) = (folder.to_owned(), reports.clone());
    Some(BackgroundTask::spawn(run(folder, reports)))
}

async fn run(folder: PathBuf, reports: Reports) {
    loop {
        if let Ok(disk) = statvfs(&folder) {
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            reports.metrics.show_temp_disk(free);
            let problem = problem(&folder, free);
            let was_full = reports.board.snapshot().temp_disk_problem.is_some();
            if let (Some(problem), false) = (&problem, was_full) {
                tracing::warn!("{problem}");
            }
            reports
                .board
                .update(|page| page.temp_disk_problem = problem);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn problem(folder: &Path, free: u64) -> Option<String> {
    (free < FULL_BELOW).then(|| {
        format!(
            "the disk of `temp-path` is almost full ({} MiB free in {}): while the storage is slow or unavailable, \
             changes have to be read again from TiKV; free up space there, or set `temp-path` to a larger disk",
            free >> 20,
            folder.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_without_room_is_reported_with_its_folder() {
        let folder = Path::new("/var/tmp/pitr");
        assert_eq!(problem(folder, FULL_BELOW), None);
        let problem = problem(folder, FULL_BELOW - 1).unwrap();
        assert!(
            problem.contains("63 MiB free in /var/tmp/pitr"),
            "{problem}"
        );
    }
}
