//! Works on the parts of a job that runs in another process.

use std::sync::Arc;

use bytes::Bytes;
use pitr_cluster::etcd::EtcdClient;
use pitr_failure::Failure;

use super::lease::with_lease;
use super::{Call, WORK_LEASE};
use crate::ledger::Backlog;

/// Answers one [`Call`]. It remembers which parts are done, because listing them for each part would load etcd quadratically.
pub struct Helper {
    etcd: Arc<EtcdClient>,
    call: Call,
    /// `None` unless the last attempt has finished a part.
    backlog: Option<Backlog>,
}

impl Helper {
    /// Creates a helper that has not looked at the parts yet.
    pub fn new(etcd: Arc<EtcdClient>, call: Call) -> Self {
        Helper {
            etcd,
            call,
            backlog: None,
        }
    }

    /// Returns the call that it answers.
    pub fn call(&self) -> &Call {
        &self.call
    }

    /// Works on one part. Returns false if none was free.
    pub async fn help<F>(&mut self, work: impl FnOnce(Bytes) -> F) -> Result<bool, Failure>
    where
        F: Future<Output = Result<Bytes, Failure>>,
    {
        let known = self.backlog.take();
        if known.is_none() && !self.has_free_part().await? {
            return Ok(false);
        }

        let (etcd, call) = (&self.etcd, &self.call);
        let helped = with_lease(etcd, WORK_LEASE, |lease| async move {
            let backlog = match known {
                Some(backlog) => backlog.with_lease(lease.id()),
                None => call.backlog(etcd, lease.id()),
            };
            let Some(number) = backlog.take(|_| 1).await?.0.pop() else {
                return Ok(None);
            };
            call.work_on(etcd, &backlog, number, work).await?;
            Ok(Some(backlog))
        })
        .await;
        // The job may have ended meanwhile.
        if helped.is_err() && etcd.get(call.key("plan").as_bytes()).await?.is_none() {
            return Ok(false);
        }
        self.backlog = helped?;
        Ok(self.backlog.is_some())
    }

    /// Unlike an attempt to take one, this costs no write.
    async fn has_free_part(&self) -> Result<bool, Failure> {
        let mut used = 0;
        for folder in ["taken/", "done/"] {
            used += self
                .etcd
                .keys(self.call.key(folder).as_bytes())
                .await?
                .len();
        }
        Ok(used < self.call.parts)
    }
}
