//! Notices that PD's disks were set back to an older copy while this process ran.
//!
//! The revision of a key that is written again and again only grows. If it is smaller than it was, or the key is gone, PD is a copy of
//! itself from before, and what this process has read since then is not part of the cluster's history. Comparing checkpoints would not
//! do: a publication that PD lost raises them again.

use std::fmt;
use std::sync::Arc;

use pitr_cluster::etcd::{EtcdClient, EtcdError, compare, op};
use pitr_proto::etcdserverpb as pb;
use tokio::sync::Mutex;

/// The marks of the stores and of the coordinators: id, or [`COORDINATOR`] → nothing. Only their revisions count.
pub const MARKS: &str = "/tikv-pitr/v1/mark/";

/// Names the mark that every coordinator writes while it leads.
pub const COORDINATOR: &str = "coordinator";

/// The mark of a store, or that of the coordinators, as this process wrote it last.
pub struct Mark {
    etcd: Arc<EtcdClient>,
    key: String,
    /// Whoever writes it waits for the one before.
    known: Mutex<Known>,
}

#[derive(Clone, Copy, Default)]
struct Known {
    /// The mark's revision cannot be smaller, unless PD was set back.
    written: i64,
    /// What PD had at this revision belongs to a copy; zero without one.
    set_back: i64,
}

impl Mark {
    /// Writes nothing yet.
    pub fn new(etcd: Arc<EtcdClient>, of: impl fmt::Display) -> Self {
        Mark {
            etcd,
            key: format!("{MARKS}{of}"),
            known: Mutex::default(),
        }
    }

    /// Looks whether PD still has the mark, and writes it anew.
    pub async fn renew(&self) -> Result<(), EtcdError> {
        let mut known = self.known.lock().await;
        let put = || vec![op::put(self.key.clone(), "")];
        let there = compare::not_older(self.key.clone(), known.written);
        let mut answer = self.etcd.txn(vec![there], put()).await?;
        if !answer.succeeded {
            // Noted before the next write, which may have its effect without an answer: then the mark looks right again.
            *known = Known {
                written: 0,
                set_back: answer.revision,
            };
            tracing::warn!("PD was set back to an older copy of itself");
            answer = self.etcd.txn(Vec::new(), put()).await?;
        }
        known.written = answer.revision;
        Ok(())
    }

    /// Holds in a transaction only if PD was not set back since the mark was written last.
    pub async fn condition(&self) -> pb::Compare {
        let written = self.known.lock().await.written;
        compare::not_older(self.key.clone(), written)
    }

    /// Whether PD was set back after it got what it has at this revision now.
    pub async fn is_set_back_since(&self, revision: i64) -> bool {
        revision <= self.known.lock().await.set_back
    }
}
