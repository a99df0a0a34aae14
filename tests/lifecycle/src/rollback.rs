//! The disks of the cluster and of its archive are rolled back together. The second copy, the standby and the caches of readers are not.

use pitr_encryption::Keys;
use pitr_format::Ts;

use crate::World;
use crate::model::Model;
use crate::source::Unflushed;
use crate::storage::Contents;
use crate::tikv_log::TikvLog;

/// A snapshot of the disks.
pub(crate) struct Disks {
    archive: Contents,
    model: Model,
    unflushed: Unflushed,
    checkpoint: Ts,
    tikv: TikvLog,
    keys: (Keys, Option<Keys>),
    snapshots_elsewhere: usize,
    has_silent_damage: bool,
}

impl World {
    pub(crate) fn save_disks(&mut self) {
        if self.original.is_none() {
            self.saved_disks = Some(Disks {
                archive: self.storage.contents().clone(),
                model: self.model.clone(),
                unflushed: self.unflushed.clone(),
                checkpoint: self.checkpoint,
                tikv: self.tikv.clone(),
                keys: (self.keys.clone(), self.second_keys.clone()),
                snapshots_elsewhere: self.elsewhere.len(),
                has_silent_damage: self.has_silent_damage,
            });
        }
    }

    pub(crate) fn roll_back(&mut self) {
        let Some(disks) = self.saved_disks.take() else {
            return;
        };
        self.copy_history.abandon(&self.model);
        self.copy_history.has_forked |= !self.second_copy.contents().objects.is_empty();
        self.copy_history.rolled_back_at = Ts::compose(self.now_ms, 0);
        *self.storage.contents() = disks.archive;
        (self.model, self.unflushed, self.checkpoint, self.tikv) =
            (disks.model, disks.unflushed, disks.checkpoint, disks.tikv);
        (self.keys, self.second_keys) = disks.keys;
        self.elsewhere.truncate(disks.snapshots_elsewhere);
        self.has_silent_damage = disks.has_silent_damage;
        (self.is_ahead_of_catalog, self.target.may_refuse) = (true, true);
        self.writer = None;
        self.tikv.restart(self.now_ms);
    }
}
