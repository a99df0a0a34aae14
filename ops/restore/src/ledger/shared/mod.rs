//! Shares the parts of a background job among processes, with the [`Backlog`] of a restore. Nothing here registers a restore.
//!
//! ```text
//! /tikv-pitr/v1/work/open/NAME              a `Call` for help; ends with the lease of the process that runs the job
//! /tikv-pitr/v1/work/sets/NAME/ID/plan      exists while all parts do
//! /tikv-pitr/v1/work/sets/NAME/ID/part/N    what to do
//! /tikv-pitr/v1/work/sets/NAME/ID/taken/N   who works on it; ends with a lease of that process
//! /tikv-pitr/v1/work/sets/NAME/ID/done/N    its result
//! ```
//!
//! `ID` is the digest of the parts, so a job that asks for the same work again resumes it. A part takes three writes. Failures are not
//! stored: a helper gives the part back, and the process that runs the job meets the failure itself, unless the helper was at fault.

mod helper;
mod lease;
pub mod offers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_buckets::json;
use pitr_cluster::etcd::{EtcdClient, Lease, LeasedKey, MAX_TXN_OPERATIONS, compare, op};
use pitr_failure::{Code, Failure};
use pitr_format::catalog::digest;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::lease::{keep_alive, with_lease};
use super::Backlog;

pub use self::helper::Helper;

/// The prefix of the [calls](Call).
pub const CALLS: &str = "/tikv-pitr/v1/work/open/";
const SETS: &str = "/tikv-pitr/v1/work/sets/";
/// Parts and results have no stable form, so only processes of one version cooperate.
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// After this, the part of a process that has died is repeated.
const WORK_LEASE: Duration = Duration::from_secs(60);
/// How long results outlast their job. This covers a restart.
const RESULT_LEASE: Duration = Duration::from_secs(2 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A part may name two long keys, and a request may have 1.5 MiB.
const PARTS_PER_WRITE: usize = MAX_TXN_OPERATIONS / 4;

/// A set of parts that any process may work on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The archive, without credentials.
    pub archive: String,
    /// The process that runs the job.
    pub daemon: String,
    version: String,
    prefix: String,
    parts: usize,
    /// The lease of the parts and results.
    lease: i64,
}

/// A job of one archive, in the process that runs it.
pub struct Owner<'a> {
    /// PD's etcd.
    pub etcd: &'a Arc<EtcdClient>,
    /// The archive, without credentials.
    pub archive: &'a str,
    /// The name of the job. New work replaces its unfinished work.
    pub job: &'a str,
    /// The ID of the process.
    pub daemon: &'a str,
}

impl Owner<'_> {
    /// Works on the parts, with any helpers, until all are done. Returns their results in order.
    pub async fn complete<F>(
        &self,
        parts: Vec<Bytes>,
        work: impl Fn(Bytes) -> F,
    ) -> Result<Vec<Bytes>, Failure>
    where
        F: Future<Output = Result<Bytes, Failure>>,
    {
        let etcd = self.etcd;
        let name = format!("{}-{}", &digest(self.archive.as_bytes())[..16], self.job);
        let call = &self.resume_or_begin(&name, parts).await?;
        let working = with_lease(etcd, WORK_LEASE, |lease| async move {
            let backlog = call.backlog(etcd, lease.id());
            LeasedKey::put(lease, format!("{CALLS}{name}"), json::encode(call)).await?;
            loop {
                match backlog.take(|_| 1).await? {
                    (taken, _) if !taken.is_empty() => {
                        call.work_on(etcd, &backlog, taken[0], &work).await?
                    }
                    (_, 0) => return Ok(()),
                    _ => sleep(POLL_INTERVAL).await,
                }
            }
        });
        let results = Lease::existing(etcd.clone(), call.lease, RESULT_LEASE, Instant::now());
        tokio::select! {
            result = working => result?,
            failure = keep_alive(results, WORK_LEASE) => return Err(failure),
        }

        let (done, _) = etcd.get_prefix(call.key("done/").as_bytes()).await?;
        // The same parts are due again later, and must not find these results.
        etcd.end_lease(call.lease).await?;
        if done.len() != call.parts {
            return Err(lost(&call.prefix));
        }
        Ok(done.into_iter().map(|found| found.value).collect())
    }

    async fn resume_or_begin(&self, name: &str, parts: Vec<Bytes>) -> Result<Call, Failure> {
        let etcd = self.etcd;
        let id = digest(&[VERSION.as_bytes(), &parts.join(&b'\n')].concat());
        let mut call = Call {
            archive: self.archive.to_owned(),
            daemon: self.daemon.to_owned(),
            version: VERSION.to_owned(),
            prefix: format!("{SETS}{name}/{}/", &id[..32]),
            parts: parts.len(),
            lease: 0,
        };
        if let Some(plan) = etcd.get(call.key("plan").as_bytes()).await? {
            return Ok(Call {
                lease: plan.lease,
                ..call
            });
        }

        etcd.txn(
            Vec::new(),
            vec![op::delete_prefix(format!("{SETS}{name}/"))],
        )
        .await?;
        call.lease = etcd.grant_lease(RESULT_LEASE).await?;
        let mut writes = Vec::new();
        for (number, part) in parts.into_iter().enumerate() {
            writes.push(op::put_leased(call.part_key(number), part, call.lease));
        }
        writes.push(op::put_leased(call.key("plan"), VERSION, call.lease));
        for batch in writes.chunks(PARTS_PER_WRITE) {
            etcd.txn(Vec::new(), batch.to_vec()).await?;
        }
        Ok(call)
    }
}

impl Call {
    /// Decodes a value below [`CALLS`]; `None` if it is for another version.
    pub fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value)
            .ok()
            .filter(|call: &Call| call.version == VERSION)
    }

    async fn work_on<F>(
        &self,
        etcd: &EtcdClient,
        backlog: &Backlog,
        number: usize,
        work: impl FnOnce(Bytes) -> F,
    ) -> Result<(), Failure>
    where
        F: Future<Output = Result<Bytes, Failure>>,
    {
        let key = self.part_key(number);
        let Some(part) = etcd.get(key.as_bytes()).await? else {
            // Without the plan, the next attempt writes all parts again.
            etcd.delete(self.key("plan").as_bytes()).await?;
            return Err(lost(&key));
        };
        let result = work(part.value).await?;
        let writes = vec![
            op::put_leased(backlog.done_key(number), result, part.lease),
            op::delete(backlog.taken_key(number)),
        ];
        let is_current = compare::unchanged(key.clone(), part.mod_revision);
        if !etcd.txn(vec![is_current], writes).await?.succeeded {
            return Err(lost(&key));
        }
        backlog.finish(number);
        Ok(())
    }

    fn backlog(&self, etcd: &Arc<EtcdClient>, lease: i64) -> Backlog {
        let backlog = Backlog::below(self.prefix.clone(), etcd.clone(), lease);
        backlog.begin(self.parts);
        backlog
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn part_key(&self, number: usize) -> String {
        self.key(&format!("part/{number:06}"))
    }
}

fn lost(place: &str) -> Failure {
    Failure::new(
        Code::RegistryDamaged,
        "PD no longer has the state of a background job",
    )
    .at(place)
    .effect("its unfinished parts are repeated")
    .action("no action is needed, unless this repeats: then check the connection to PD")
}
