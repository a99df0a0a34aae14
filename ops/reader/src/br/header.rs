//! The numbers in a `backupmeta`, which state what kind of backup it describes.

use pitr_failure::Failure;
use pitr_format::backup_meta::SCHEMA_VERSION;

use super::field_numbers::{
    API_VERSION, BACKUP_SCHEMA_VERSION, CLUSTER_ID, END_VERSION, IS_RAW_KV, IS_TXN_KV, LAYOUT,
    MODE, START_VERSION,
};
use super::fields::{Fields, Value};

/// The layout with metadata files, which BR calls V2.
const NEWEST_LAYOUT: u64 = 1;

/// The numbers, by their field.
pub(super) struct Header([u64; BACKUP_SCHEMA_VERSION as usize + 1]);

impl Header {
    /// Returns `None` if the object is damaged, or is not decrypted with its key.
    pub async fn read(fields: Fields<'_>) -> Result<Option<Self>, Failure> {
        let mut header = Header(Default::default());
        let reading = fields.read(&[], |field, value| {
            if let (Some(slot), Value::Number(number)) = (header.0.get_mut(field as usize), value) {
                *slot = number;
            }
            true
        });
        let is_readable = reading.await?;
        Ok((is_readable && header.cluster_id() != 0).then_some(header))
    }

    fn number(&self, field: u32) -> u64 {
        self.0[field as usize]
    }

    pub fn cluster_id(&self) -> u64 {
        self.number(CLUSTER_ID)
    }

    /// The time of the backup; zero for a log.
    pub fn end_version(&self) -> u64 {
        self.number(END_VERSION)
    }

    /// Whether it is a log or a snapshot of transactional data, which all commands read.
    pub fn is_log_or_snapshot(&self) -> bool {
        self.number(IS_TXN_KV) != 0 || (self.end_version() == 0 && self.number(IS_RAW_KV) == 0)
    }

    /// Whether it is a backup of tables that needs no earlier one.
    pub fn is_full(&self) -> bool {
        let others = [START_VERSION, IS_RAW_KV, IS_TXN_KV];
        self.end_version() != 0 && others.iter().all(|field| self.number(*field) == 0)
    }

    /// What it is, if rows cannot be read from it.
    pub fn unsupported(&self) -> Option<&'static str> {
        if self.number(IS_RAW_KV) != 0 {
            Some("a backup of raw keys")
        } else if self.number(START_VERSION) != 0 {
            Some("an incremental backup")
        } else if self.number(API_VERSION) != 0 {
            Some("a backup of a keyspace")
        } else if self.number(MODE) != 0 {
            Some("a backup of the files of the storage engine")
        } else if self.number(LAYOUT) > NEWEST_LAYOUT
            || self.number(BACKUP_SCHEMA_VERSION) > u64::from(SCHEMA_VERSION)
        {
            Some("a backup in the format of a newer BR")
        } else {
            None
        }
    }
}
