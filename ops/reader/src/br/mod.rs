//! Full backups of `br backup full`, which `br restore point` needs together with the log.
//!
//! The coordinator lists them, and pins the log from the oldest one that a retained time needs. Every truncation honors that pin.
//! The listing is stored in `tikv-pitr/br-backups.json`, from which [`BrWindow`] is derived.
//!
//! [`BrArchive`] reads the rows of tables from them.

pub(crate) mod backups;
mod field_numbers;
mod fields;
mod files;
mod header;
mod listing;
mod reader;
mod schema;
mod table_backup;
pub(crate) mod window;

pub use self::reader::BrArchive;
pub use self::schema::{Schema, row_range};
pub use self::table_backup::{TableBackup, TableBase};
pub use self::window::{BrExclusion, BrPeriod, BrWindow};
pub use backups::{PIN_PREFIX, Update, has_older_writer, require_pin, update};
