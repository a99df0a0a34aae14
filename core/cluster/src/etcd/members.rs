//! The members of PD's etcd: a call goes to one that works, and to another one when it fails or leaves the cluster.

use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pitr_proto::etcdserverpb as pb;
use pitr_proto::etcdserverpb::cluster_client::ClusterClient;
use pitr_proto::etcdserverpb::kv_client::KvClient as Stub;
use pitr_proto::etcdserverpb::lease_client::LeaseClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Response, Status, async_trait};

use super::calls::EtcdCalls;
use super::error::{EtcdError, judge};
use super::request::{Place, with_leader};
use super::watch::Watcher;
use crate::backoff::Backoff;
use crate::pd::{Members, first_answer, get_members};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const DEADLINE: Duration = Duration::from_secs(15);
/// Members that are tried for one watch.
const WATCH_ATTEMPTS: usize = 3;
const MAX_MESSAGE: usize = 64 << 20;

/// Looks the members up all the time, so that it outlives those that it was made with.
pub(super) struct EtcdMembers {
    pub(super) members: Arc<Members>,
    /// Of PD; 0 = unknown, then any cluster is accepted.
    pub(super) cluster_id: u64,
    /// Where calls go and watches are opened.
    current: watch::Sender<Option<Place>>,
}

impl EtcdMembers {
    pub(super) fn start(members: Arc<Members>, cluster_id: u64, refresh: Duration) -> Arc<Self> {
        let members = Arc::new(EtcdMembers {
            members,
            cluster_id,
            current: watch::Sender::new(None),
        });
        tokio::spawn(keep_up(Arc::downgrade(&members), refresh));
        members
    }

    /// Watches a prefix from `from_revision` on (inclusive). The watch ends when the client moves on to
    /// another member: a member that was removed may keep it open for ever and tell nothing.
    pub(super) async fn watch_prefix(
        &self,
        prefix: &[u8],
        from_revision: i64,
    ) -> Result<Watcher, EtcdError> {
        let mut last = String::new();
        for _ in 0..WATCH_ATTEMPTS {
            let place = match self.place().await {
                Ok(place) => place,
                Err(reason) => {
                    last = reason;
                    continue;
                }
            };
            let open = Watcher::open(&place, self.current.subscribe(), prefix, from_revision);
            last = match timeout(CALL_TIMEOUT, open).await {
                Ok(Ok(watcher)) => return Ok(watcher),
                Ok(Err(error @ EtcdError::WatchLost { .. })) => error.to_string(),
                Ok(Err(error)) => return Err(error),
                Err(_) => format!("{} did not answer in time", place.url),
            };
            self.leave(&place);
        }
        Err(self.unreachable("Watch", CALL_TIMEOUT, last))
    }

    /// Runs one call at one member after the other until one answers.
    async fn call<T, F, Fut>(&self, call: &'static str, run: F) -> Result<T, EtcdError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + DEADLINE;
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1), 3);
        let mut last = "no answer in time".to_owned();
        loop {
            match timeout_at(deadline, self.place()).await {
                Ok(Ok(place)) => {
                    last = match timeout(CALL_TIMEOUT, run(place.channel.clone())).await {
                        Ok(Ok(answer)) => {
                            self.members.answered(&place.url);
                            return Ok(answer.into_inner());
                        }
                        Ok(Err(status)) => format!("{}: {}", place.url, judge(call, &status)?),
                        Err(_) => format!("{} did not answer in time", place.url),
                    };
                    self.leave(&place);
                }
                Ok(Err(reason)) => last = reason,
                Err(_) => {}
            }
            tracing::debug!(call, reason = %last, "looking for another etcd member");
            let delay = backoff.next_delay();
            if Instant::now() + delay >= deadline {
                return Err(self.unreachable(call, DEADLINE, last));
            }
            sleep(delay).await;
        }
    }

    /// A member that works; looks for one if there is none.
    async fn place(&self) -> Result<Place, String> {
        if let Some(place) = self.current.borrow().clone() {
            return Ok(place);
        }
        let found = first_answer(self.members.urls(), |url| self.examine(url))
            .await
            .map_err(|reasons| {
                if reasons.is_empty() {
                    "no end point given".to_owned()
                } else {
                    reasons.join("; ")
                }
            })?;
        // Another call may have found one meanwhile: all use the same.
        let mut place = found;
        self.current.send_if_modified(|current| match current {
            Some(current) => {
                place = current.clone();
                false
            }
            None => {
                *current = Some(place.clone());
                true
            }
        });
        Ok(place)
    }

    /// Whether a member is one of this cluster and has a leader, and whom it names as members. The list
    /// is asked for as one that a majority agrees with, which a removed member cannot give.
    async fn examine(&self, url: String) -> Result<Place, String> {
        let examined = timeout(CALL_TIMEOUT, self.ask_member(&url))
            .await
            .unwrap_or_else(|_| Err("no answer in time".to_owned()));
        match examined {
            Ok(channel) => {
                self.members.answered(&url);
                Ok(Place { url, channel })
            }
            Err(reason) => {
                self.members.failed(&url);
                Err(format!("{url}: {reason}"))
            }
        }
    }

    async fn ask_member(&self, url: &str) -> Result<Channel, String> {
        // An address may be another cluster's by now.
        if self.cluster_id != 0 {
            let answer = get_members(&self.members, url, self.cluster_id, CALL_TIMEOUT).await;
            answer.map_err(|refused| refused.to_string())?;
        }
        let channel = self.members.channel(url).map_err(|e| e.to_string())?;
        let list = with_leader(pb::MemberListRequest { linearizable: true });
        match ClusterClient::new(channel.clone()).member_list(list).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                let urls = answer.members.iter().flat_map(|m| &m.client_ur_ls);
                self.members.learn(urls);
            }
            // Whoever refuses the question is alive.
            Err(status) => {
                if let Ok(reason) = judge("MemberList", &status) {
                    return Err(reason);
                }
            }
        }
        Ok(channel)
    }

    /// Moves on from a member that failed, unless another call did so already.
    fn leave(&self, failed: &Place) {
        self.members.failed(&failed.url);
        self.current.send_if_modified(|current| {
            let same = current.as_ref().is_some_and(|now| now.url == failed.url);
            if same {
                *current = None;
            }
            same
        });
    }

    /// Asks for the members again; leaves one that no longer works or is no longer one.
    async fn look_up(&self) {
        let current = self.current.borrow().clone();
        if let Some(place) = current {
            let works = self.examine(place.url.clone()).await;
            if works.is_ok() && self.members.know(&place.url) {
                return;
            }
            self.leave(&place);
        }
        if let Err(reason) = self.place().await {
            tracing::debug!(reason, "no member of PD's etcd works");
        }
    }

    fn unreachable(&self, call: &'static str, tried: Duration, last: String) -> EtcdError {
        EtcdError::Unreachable {
            endpoints: self.members.described(),
            call,
            seconds: tried.as_secs(),
            last,
        }
    }
}

/// Looks the members up again and again while they are used.
async fn keep_up(members: Weak<EtcdMembers>, every: Duration) {
    loop {
        sleep(every).await;
        match members.upgrade() {
            Some(members) => members.look_up().await,
            None => return,
        }
    }
}

fn kv(channel: Channel) -> Stub<Channel> {
    Stub::new(channel).max_decoding_message_size(MAX_MESSAGE)
}

#[async_trait]
impl EtcdCalls for EtcdMembers {
    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, EtcdError> {
        self.call("Range", |channel| {
            let request = with_leader(request.clone());
            async move { kv(channel).range(request).await }
        })
        .await
    }

    async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, EtcdError> {
        self.call("Put", |channel| {
            let request = with_leader(request.clone());
            async move { kv(channel).put(request).await }
        })
        .await
    }

    async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, EtcdError> {
        self.call("DeleteRange", |channel| {
            let request = with_leader(request.clone());
            async move { kv(channel).delete_range(request).await }
        })
        .await
    }

    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, EtcdError> {
        self.call("Txn", |channel| {
            let request = with_leader(request.clone());
            async move { kv(channel).txn(request).await }
        })
        .await
    }

    async fn grant_lease(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, EtcdError> {
        self.call("LeaseGrant", |channel| {
            let request = with_leader(request);
            async move { LeaseClient::new(channel).lease_grant(request).await }
        })
        .await
    }

    async fn keep_lease(
        &self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, EtcdError> {
        self.call("LeaseKeepAlive", |channel| async move {
            let beat = tokio_stream::once(request);
            let mut stub = LeaseClient::new(channel);
            let answers = stub.lease_keep_alive(with_leader(beat)).await?;
            match answers.into_inner().next().await {
                Some(answer) => Ok(Response::new(answer?)),
                None => Err(Status::unavailable("the stream ended without an answer")),
            }
        })
        .await
    }

    async fn revoke_lease(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, EtcdError> {
        self.call("LeaseRevoke", |channel| {
            let request = with_leader(request);
            async move { LeaseClient::new(channel).lease_revoke(request).await }
        })
        .await
    }
}
