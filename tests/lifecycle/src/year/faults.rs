//! Lets the faults of a year strike.

use pitr_catalog::snapshot_folders;
use pitr_format::catalog::{CURRENT, MARKER};
use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::{
    BACKUP_META, CHECKPOINT_DIR, LOG_SUFFIX, START_PROBE, TRUNCATE_SAFEPOINT,
};
use pitr_tasks::log::lost_history;

use super::losses::Lost;
use super::serve::Serve;
use super::{DAY, Fault, HOUR, LONG_STEP, Run, SmallObject, later};
use crate::oracle::{Bypass, Interval};
use crate::source::Unflushed;
use crate::{Bug, Invariant, Violation};

/// No client overwrites them, which would hide the loss from every later comparison.
const HIDDEN_KEYS: [&str; 3] = ["h1", "n1", "y1"];

impl Run<'_> {
    pub(super) async fn strike(&mut self, fault: Fault) -> Result<(), Violation> {
        match fault {
            Fault::Outage(hours) => self.outage(hours),
            Fault::GcDuringOutage(hours) => {
                self.outage(hours);
                self.skip_lost_history().await?;
            }
            Fault::HiddenCommit(number) => self.hide_commit(number),
            Fault::LostLogFile => self.lose_log_file().await,
            Fault::LostSnapshotFile => self.lose_snapshot_file(),
            Fault::FlippedBit(kind, number) => self.damage_file(kind, number, None).await,
            Fault::Unreadable(kind, number, fault) => {
                self.damage_file(kind, number, Some(fault)).await
            }
            Fault::UserRestores => {
                let restored = self.restore_latest_state(self.world.storage.clone()).await;
                self.has_seen_failure |= restored.is_err();
            }
            Fault::RangeDelete => self.delete_range().await,
            Fault::SpareAlone(days) => {
                self.spare_until = Some(later(self.now(), DAY * days.into()));
                self.restart_serve();
            }
            Fault::StoppedChecks(days) => {
                let stop = DAY * days.into();
                self.checks_stopped_until = later(self.now(), stop);
                self.losses.postpone(self.last_turn, stop + LONG_STEP);
            }
            Fault::Cut(object) => self.harm(object, true),
            Fault::Lost(object) => self.harm(object, false),
            Fault::KilledRetention(changes) => self.retention_kill = Some(changes),
            Fault::DeniedDeletions(days) => {
                self.deletions_denied_until = later(self.now(), DAY * days.into());
            }
            Fault::StandbyOutage(days) => {
                self.standby_down_until = later(self.now(), DAY * days.into());
            }
        }

        self.report.faults += 1;
        self.last_fault = self.now();
        self.unprotected_since = Some(self.last_fault);
        Ok(())
    }

    fn outage(&mut self, hours: u8) {
        let outage = HOUR * hours.into();
        self.world.now_ms += outage.as_millis() as u64;
        self.write();

        self.losses.postpone(self.last_turn, outage);
        self.restart_serve();
    }

    pub(super) fn restart_serve(&mut self) {
        self.world.writer = None;
        let retention = self.spare_until.map_or(self.retention(), |_| DAY);
        self.serve = Serve::start(self.year, retention, self.now(), self.world.bug);
        self.copier = self.world.copier();
    }

    /// What the coordinator does when it finds that GC has passed the checkpoint.
    async fn skip_lost_history(&mut self) -> Result<(), Violation> {
        let (checkpoint, from) = (self.world.checkpoint, self.world.tick());
        if self.world.bug != Some(Bug::LostHistoryIsNotRecorded)
            && let Err(failure) = lost_history::record(&self.world.shared(), checkpoint, from).await
        {
            return Invariant::ProtectionReturns
                .violated(format!("the log cannot continue after the gap: {failure}"));
        }

        self.snapshot_due_after = Some(from);
        self.world.unflushed = Unflushed::default();
        self.world.checkpoint = from;
        self.losses
            .add(Lost::History, Interval::new(checkpoint, from), from);
        Ok(())
    }

    fn hide_commit(&mut self, number: u8) {
        let key = HIDDEN_KEYS[usize::from(number) % HIDDEN_KEYS.len()];
        // A second commit could undo the first one.
        if self.losses.hidden_keys().any(|hidden| hidden == key) {
            return;
        }

        let at = self.world.tick();
        let deletes = number >= 128 && self.world.model.at(at).contains_key(key.as_bytes());
        let value = (!deletes).then(|| self.world.planted(at.to_string().as_bytes()));
        self.world.model.set(key.as_bytes(), at, value);

        // The audit cannot tell when after the last snapshot the log went wrong.
        let equal_at = self.intact_snapshots().pop().unwrap_or(self.world.start);
        self.losses
            .add(Lost::Commit(key), Interval::new(equal_at, at), at);
    }

    /// The range has keys, and an older one follows it. Otherwise nothing could distinguish it from a hidden deletion.
    async fn delete_range(&mut self) {
        let value = self.world.planted(b"present");
        for key in Bypass::RangeDelete.keys().iter().chain(&["b1"]) {
            self.world.commit(key.as_bytes(), Some(&value));
        }
        let known = self.world.model.oracle.bypasses.len();
        self.world.delete_range().await;
        if let Some((_, times)) = self.world.model.oracle.bypasses.get(known).copied() {
            self.snapshot_due_after = Some(times.up_to);
            self.losses.add(Lost::Range, times, self.now());
        }
    }

    async fn lose_log_file(&mut self) {
        let before = self.world.checkpoint;
        // The second flush has the commit of a transaction that was open during the first.
        self.flush().await;
        self.world.write(64);
        self.flush().await;

        if self.world.lose_newest(|path| path.ends_with(LOG_SUFFIX)) {
            let times = Interval::new(before, self.world.checkpoint);
            self.losses.add(Lost::LogFile, times, self.now());
        }
    }

    fn lose_snapshot_file(&mut self) {
        // With a short retention, the third newest snapshot may be gone.
        let snapshots = self.intact_snapshots();
        let [.., previous, at] = snapshots[..] else {
            return;
        };
        let list = snapshot_folders::list_path(&snapshot_folders::of_whole(previous));
        let is_stored = self.world.storage.contents().objects.contains_key(&list);
        if !is_stored || (!self.year.snapshots_by_need && self.since(previous) > self.retention()) {
            return;
        }

        let folder = snapshot_folders::of_whole(at);
        let is_file = |path: &str| path.starts_with(&folder) && path.ends_with(".sst");
        if self.world.lose_newest(is_file) {
            let times = Interval::new(at.prev(), at);
            self.losses.add(Lost::SnapshotFile, times, self.now());
            self.losses.replace_origin(at, previous);
        }
    }

    fn harm(&mut self, object: SmallObject, is_cut: bool) {
        let prefix = match object {
            SmallObject::Claim => CLAIM_DIR,
            SmallObject::Head => BACKUP_META,
            SmallObject::Checkpoint => CHECKPOINT_DIR,
            SmallObject::Catalog => CURRENT,
            SmallObject::Marker => MARKER,
            SmallObject::StartProbe => START_PROBE,
            SmallObject::Safepoint => TRUNCATE_SAFEPOINT,
        };

        let mut contents = self.world.storage.contents();
        if let Some(path) = contents.newest(|path| path.starts_with(prefix)) {
            let bytes = &contents.objects[&path].bytes;
            let wrong = is_cut.then(|| bytes.slice(..bytes.len() / 2));
            contents.harm(&path, wrong);
        }
    }
}
