//! Reading a cluster's transactional data at a timestamp, as any client does: region routing and
//! lock resolving included. Used by probes (is a range empty?), by scan digests, and to clear away
//! locks that hold back a checkpoint; and looks at what no read shows: raw keys beside it, and what
//! transactions left. The few writes of our own are here too.

mod backup_plan;
mod backup_visit;
mod batch_scan;
mod changes;
mod checksum;
mod column_changes;
mod error;
mod fence;
mod hidden_commits;
mod leftovers;
mod lock_page;
mod locks;
mod raw;
mod record_page;
mod region_call;
mod region_cursor;
mod resolve;
mod scan;
mod scan_page;
mod split;
mod tidb;
mod transaction;
mod versions;
mod visit;
mod visit_pass;
mod write;
mod written_since;

pub use backup_plan::{BackupPlan, RequestSize};
pub use backup_visit::{BACKUP_AGE, BackupReply, BackupVisit, upload_time};
pub(crate) use backup_visit::{incremental_backup, with_ranges};
pub use changes::{Change, complement};
pub(crate) use column_changes::{ColumnChangeReader, ColumnChanges};
pub use error::{ApiSetting, KvError, region_error_text};
pub use hidden_commits::{HiddenCommit, HiddenCommits};
pub use leftovers::{Leftover, LeftoverKind};
pub use raw::{RawKey, RawScope, RawSearch, SHORT_KEY, find_raw_keys};
pub(crate) use region_call::{RegionAnswer, end_at};
pub use resolve::{HeldLock, LockMode, LockReport, LockResolution, resolve_locks};
pub use scan::{KvClient, Scan};
pub use tidb::TidbSchema;
pub use transaction::{Commit, Extent, KeyWrite};
pub use versions::VersionBatch;
pub use visit::{RegionVisit, Visited};
pub use written_since::NewerWrite;
