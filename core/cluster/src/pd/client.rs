//! The connection to PD's leader: discovery, re-discovery and deadlines of every call.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pitr_proto::pdpb::{self, pd_client::PdClient as Stub};
use tokio::time::{sleep, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::discovery::{Leader, Route, discover};
use super::error::{Attempt, PdError, Verdict, judge_header, judge_status};
use super::members::Members;
use super::persist::Persistence;
use crate::tls::Security;

/// A page of 1024 regions with many peers passes tonic's 4 MiB default.
const MAX_MESSAGE: usize = 64 << 20;
/// Members are replaced one at a time, which takes longer.
pub(crate) const REFRESH: Duration = Duration::from_secs(10);
/// Who calls, for PD's metrics.
const COMPONENT: &str = "tikv-pitr";

/// Time bounds of the client, and how it connects.
#[derive(Clone, Debug)]
pub struct PdOptions {
    /// One attempt of one call.
    pub call_timeout: Duration,
    /// All attempts of one call. PD may have no leader for 5–10 s during a fail-over.
    pub deadline: Duration,
    /// All attempts of the first connection.
    pub connect_deadline: Duration,
    /// How often the members are looked up while nothing fails.
    pub refresh: Duration,
    /// Certificates, if PD has TLS.
    pub security: Security,
}

impl Default for PdOptions {
    fn default() -> Self {
        PdOptions {
            call_timeout: Duration::from_secs(3),
            deadline: Duration::from_secs(15),
            connect_deadline: Duration::from_secs(8),
            refresh: REFRESH,
            security: Security::default(),
        }
    }
}

/// The stub of PD's leader, reached as it can be.
pub type LeaderStub = Stub<InterceptedService<Channel, Route>>;

/// Client of one cluster's PD; cheap to share. Looks its members up all the time, so that it outlives
/// those that it was made with.
pub struct PdClient {
    cluster_id: u64,
    options: PdOptions,
    members: Arc<Members>,
    leader: Mutex<Option<Leader>>,
    /// Whether the leader has rejected `GetGCState` since it was last looked up. The next one may be of another version.
    pub(super) lacks_gc_states: AtomicBool,
    /// The same for `BatchScanRegions`.
    pub(super) lacks_batch_scan: AtomicBool,
    /// Held while a page of regions is requested, so that concurrent listings take turns.
    pub(super) listing_turn: tokio::sync::Mutex<()>,
}

impl PdClient {
    /// Connects in plaintext with the default time bounds: finds the leader and the cluster id.
    pub async fn connect(endpoints: &[String]) -> Result<Arc<PdClient>, PdError> {
        PdClient::connect_with(endpoints, PdOptions::default()).await
    }

    /// Connects with own time bounds.
    pub async fn connect_with(
        endpoints: &[String],
        options: PdOptions,
    ) -> Result<Arc<PdClient>, PdError> {
        let members = Arc::new(Members::new(&options.security, endpoints)?);
        let persistence = Persistence {
            call: "GetMembers",
            limit: options.connect_deadline,
            seed: 1,
            endpoints: || members.urls(),
        };
        let found = persistence.run(|| discover(&members, 0, options.call_timeout));
        let found = found.await?;
        let client = Arc::new(PdClient {
            cluster_id: found.cluster_id,
            options,
            members,
            leader: Mutex::new(Some(found)),
            lacks_gc_states: AtomicBool::new(false),
            lacks_batch_scan: AtomicBool::new(false),
            listing_turn: tokio::sync::Mutex::new(()),
        });
        tokio::spawn(keep_up(Arc::downgrade(&client), client.options.refresh));
        Ok(client)
    }

    /// The id of the cluster, fixed for the life of the client.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// How it connects, for clients of the same cluster's etcd and stores.
    pub fn security(&self) -> &Security {
        &self.options.security
    }

    /// The members as they are known now and the end points given, as URLs; the living first.
    pub fn urls(&self) -> Vec<String> {
        self.members.urls()
    }

    /// Where the members say that they answer.
    pub fn member_urls(&self) -> Vec<String> {
        self.members.named()
    }

    /// How long no member has answered anything, neither here nor to the client of its etcd. Some
    /// seconds of it mean that none is reachable: a PD that elects a leader answers.
    pub fn silent_for(&self) -> Duration {
        self.members.silent_for()
    }

    /// What is known of the members, for a client of their etcd.
    pub(crate) fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// How often the members are looked up while nothing fails.
    pub(crate) fn refresh(&self) -> Duration {
        self.options.refresh
    }

    /// The time limit of one attempt of one call.
    pub(super) fn call_timeout(&self) -> Duration {
        self.options.call_timeout
    }

    /// The leader's channel, for a stream that the caller keeps: when it fails, the caller forgets
    /// the leader and asks again. Looks for the leader once, without waiting for an election.
    pub async fn leader_channel(&self) -> Result<Channel, PdError> {
        let last = match self.leader().await {
            Ok(leader) if leader.is_direct() => return Ok(leader.channel),
            Ok(leader) => format!("the leader is reached through {} only", leader.url),
            Err(Verdict::Fail(error)) => return Err(error),
            Err(other) => other.to_string(),
        };
        Err(PdError::Unreachable {
            endpoints: self.urls(),
            call: "GetMembers",
            seconds: self.options.call_timeout.as_secs(),
            last,
        })
    }

    /// The next call looks for the leader again.
    pub fn forget_leader(&self) {
        *self.leader.lock() = None;
    }

    /// The header that every request carries.
    pub fn header(&self) -> Option<pdpb::RequestHeader> {
        Some(pdpb::RequestHeader {
            cluster_id: self.cluster_id,
            caller_component: COMPONENT.to_owned(),
            ..Default::default()
        })
    }

    /// Runs one call against the leader until it succeeds, fails for good or the deadline passes.
    /// For callers whose calls are not among the methods of this client; `run` may run repeatedly.
    pub async fn call<T, F, Fut>(&self, call: &'static str, run: F) -> Result<T, PdError>
    where
        T: HasHeader,
        F: Fn(LeaderStub) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let persistence = Persistence {
            call,
            limit: self.options.deadline,
            seed: self.cluster_id,
            endpoints: || self.urls(),
        };
        let attempt = || async {
            let ended = self.attempt(call, &run).await;
            if let Err(Verdict::Rediscover(reason)) = &ended {
                tracing::debug!(call, %reason, "looking for PD's leader again");
                self.forget_leader();
            }
            ended
        };
        persistence.run(attempt).await
    }

    async fn attempt<T, F, Fut>(&self, call: &'static str, run: &F) -> Result<T, Verdict>
    where
        T: HasHeader,
        F: Fn(LeaderStub) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let leader = self.leader().await?;
        let attempt = Attempt {
            call,
            endpoint: &leader.url,
            cluster_id: self.cluster_id,
        };
        let stub = Stub::with_interceptor(leader.channel.clone(), leader.route.clone())
            .max_decoding_message_size(MAX_MESSAGE);
        let answer = match timeout(self.options.call_timeout, run(stub)).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) => {
                let verdict = judge_status(&attempt, &status);
                // Also one that only no longer leads: it may not know that, and name itself again.
                if matches!(verdict, Verdict::Rediscover(_)) {
                    self.members.failed(&leader.url);
                }
                return Err(verdict);
            }
            Err(_) => {
                self.members.failed(&leader.url);
                let text = format!("{} did not answer in time", leader.url);
                return Err(Verdict::Rediscover(text));
            }
        };
        self.members.answered(&leader.url);
        match judge_header(&attempt, answer.header()) {
            None => Ok(answer),
            Some(verdict) => Err(verdict),
        }
    }

    async fn leader(&self) -> Result<Leader, Verdict> {
        if let Some(leader) = self.leader.lock().clone() {
            return Ok(leader);
        }
        self.look_up().await
    }

    /// Asks the members who they are and who leads.
    async fn look_up(&self) -> Result<Leader, Verdict> {
        let found = discover(&self.members, self.cluster_id, self.options.call_timeout);
        let leader = found.await?;
        *self.leader.lock() = Some(leader.clone());
        self.lacks_gc_states.store(false, Ordering::Relaxed);
        self.lacks_batch_scan.store(false, Ordering::Relaxed);
        Ok(leader)
    }
}

/// Looks the members up again and again while the client lives.
async fn keep_up(client: Weak<PdClient>, every: Duration) {
    loop {
        sleep(every).await;
        let Some(client) = client.upgrade() else {
            return;
        };
        if let Err(reason) = client.look_up().await {
            tracing::debug!(%reason, "cannot refresh the list of PD members");
        }
    }
}

/// Responses of PD that carry its header.
pub trait HasHeader {
    /// The header, where errors are that the status does not show.
    fn header(&self) -> Option<&pdpb::ResponseHeader>;
}

/// Names the responses of which the client looks at the header.
macro_rules! has_header {
    ($($response:ident),* $(,)?) => {$(
        impl $crate::pd::HasHeader for pdpb::$response {
            fn header(&self) -> Option<&pdpb::ResponseHeader> {
                self.header.as_ref()
            }
        }
    )*};
}
pub(super) use has_header;
