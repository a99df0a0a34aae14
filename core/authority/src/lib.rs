//! Whether this process may write now, into an archive or into the checkpoints in PD.
//!
//! Two writers can meet in five ways. Each has a mechanism of its own:
//!
//! | Mechanism | What it prevents | Where it is stored | How old an answer may be |
//! |---|---|---|---|
//! | [`seat`] | two sidecars write for one store | PD: `/tikv-pitr/v1/store/<id>`, leased, and `/tikv-pitr/v1/last/<id>` | until 0.5 s before the lease of 5 s can end |
//! | [`mark`] | changes that were read before PD's disks were set back are published afterwards | PD: `/tikv-pitr/v1/mark/<id>`, and `…/mark/coordinator`; only their revisions count | it is checked before each flush and in each transaction |
//! | registration | the progress of a task counts for one that was started later under the same name | PD: the revision of the task's own key | it is checked in each transaction |
//! | [`claim`] | a cluster and a copy of it write into one archive | archive: `tikv-pitr/claim/`; PD: `/tikv-pitr/v1/claims/<storage>` | 60 s, which is half of what a stranger waits |
//! | [`history`] | a log continues an archive that holds changes which its cluster lost | PD: `/tikv-pitr/v1/archive/<storage>`, compared with the checkpoints in the archive | it is checked before each flush |
//!
//! The coordinator of a task is elected ([`election`]), and everything that it writes is a transaction which PD refuses once
//! another one leads.
//!
//! Nothing is written without a permit that only this crate can issue:
//!
//! ```text
//! StoreAuthority::take                 seat and mark of one store, for the whole process
//! └─ LogAuthority::new                 the log of one registration of a task
//!    ├─ archive                        a storage that asks for a WritePermit before each object that readers look for
//!    ├─ authorize_flush                all five, before a flush begins
//!    └─ checkpoint_permit ──► CheckpointPermit::set_storage
//! election::Candidate::authority        the checkpoints of all tasks, while this process leads
//! └─ LeaderAuthority::permit ───────► CheckpointPermit::raise_global
//! ```
//!
//! Losing one of the five is final for the work that depends on it; failing to reach PD or the storage is not: it proves nothing, and
//! the caller neither writes nor gives up. What stays open is the last step of a write that was allowed: one system call, or a request
//! that is on its way to a cloud.

#[doc(hidden)]
pub mod archive_identity;
#[doc(hidden)]
pub mod checkpoints;
#[doc(hidden)]
pub mod claim;
#[doc(hidden)]
pub mod election;
#[doc(hidden)]
pub mod error;
mod guarded_archive;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod log_authority;
#[doc(hidden)]
pub mod mark;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod request_metadata;
#[doc(hidden)]
pub mod seat;
#[doc(hidden)]
pub mod store_authority;
mod stored_checkpoints;

#[doc(hidden)]
pub use checkpoints::CheckpointPermit;
#[doc(hidden)]
pub use error::AuthorityError;
#[doc(hidden)]
pub use log_authority::LogAuthority;
#[doc(hidden)]
pub use store_authority::StoreAuthority;

use pitr_cluster::pd::PdClient;

/// What tells the PD of a cluster from that of a copy.
pub trait PdIdentity: Send + Sync {
    /// Id of the cluster; a copy has the same.
    fn cluster_id(&self) -> u64;

    /// Client URLs of the members.
    fn member_urls(&self) -> Vec<String>;
}

impl PdIdentity for PdClient {
    fn cluster_id(&self) -> u64 {
        PdClient::cluster_id(self)
    }

    fn member_urls(&self) -> Vec<String> {
        PdClient::member_urls(self)
    }
}
