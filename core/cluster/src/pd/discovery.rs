//! Who leads, and how it is reached: directly, or through a member or end point that forwards.
//!
//! A member that was cut off or removed may go on telling what was true before. So the leader that it
//! names must say the same of itself, and its member list is the one that counts.

use std::time::Duration;

use pitr_proto::pdpb::{self, pd_client::PdClient as Stub};
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::PdError;
use super::error::{Attempt, Verdict, judge_header};
use super::members::{Members, first_answer};
use crate::net::describe;

/// How long a leader may take to say that it leads, before it counts as out of reach from here.
const CONFIRM: Duration = Duration::from_secs(1);
/// Tells a member whose call it is; every member forwards (PD 5.0), and the leader knows its own URL.
const FORWARD: &str = "pd-forwarded-host";

/// The leader, or who forwards to it.
#[derive(Clone)]
pub(super) struct Leader {
    pub cluster_id: u64,
    /// Where calls go.
    pub url: String,
    pub channel: Channel,
    pub route: Route,
}

impl Leader {
    /// Whether calls go to the leader itself.
    pub fn is_direct(&self) -> bool {
        self.route.0.is_none()
    }
}

/// Marks calls that are to be forwarded to the leader.
#[derive(Clone, Debug, Default)]
pub struct Route(Option<MetadataValue<Ascii>>);

impl Interceptor for Route {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(leader) = &self.0 {
            request.metadata_mut().insert(FORWARD, leader.clone());
        }
        Ok(request)
    }
}

/// Asks the members who leads, and learns who they are. `expected` 0 accepts any cluster.
pub(super) async fn discover(
    members: &Members,
    expected: u64,
    limit: Duration,
) -> Result<Leader, Verdict> {
    let ask = |url: String| async move { find_through(members, &url, expected, limit).await };
    let (found, answer) = first_answer(members.urls(), ask).await.map_err(verdict)?;
    members.learn(answer.members.iter().flat_map(|m| &m.client_urls));
    members.answered(&found.url);
    Ok(found)
}

/// Only a cluster of which nothing else is known is surely the wrong one: the address of a member that is
/// down may meanwhile be another cluster's.
fn verdict(failures: Vec<Verdict>) -> Verdict {
    let is_final = |verdict: &Verdict| matches!(verdict, Verdict::Fail(_));
    if failures.iter().all(is_final) {
        let first = failures.into_iter().next();
        return first.unwrap_or_else(|| Verdict::Rediscover("no end point given".to_owned()));
    }
    let texts: Vec<_> = failures.iter().map(Verdict::to_string).collect();
    Verdict::Rediscover(texts.join("; "))
}

/// The leader as the member at `url` knows it, and the member list that counts.
async fn find_through(
    members: &Members,
    url: &str,
    expected: u64,
    limit: Duration,
) -> Result<(Leader, pdpb::GetMembersResponse), Verdict> {
    let answer = get_members(members, url, expected, limit).await?;
    let cluster_id = answer.header.as_ref().map_or(0, |h| h.cluster_id);
    let leader = answer.leader.iter().flat_map(|leader| &leader.client_urls);
    let mut leader = leader.filter_map(|told| Some((members.normalize(told)?, told)));
    let Some((leader_url, told)) = leader.next() else {
        return Err(Verdict::Rediscover(format!("{url}: PD has no leader now")));
    };
    let found = |url: &str, route| {
        let channel = members.channel(url);
        Ok::<_, Verdict>(Leader {
            cluster_id,
            url: url.to_owned(),
            channel: channel.map_err(|e| Verdict::Fail(e.into()))?,
            route,
        })
    };
    if leader_url == url {
        return Ok((found(url, Route::default())?, answer));
    }
    match get_members(members, &leader_url, cluster_id, limit.min(CONFIRM)).await {
        Ok(own) if leads(members, &own, &leader_url) => {
            Ok((found(&leader_url, Route::default())?, own))
        }
        Ok(_) => {
            members.failed(url);
            let text = format!("{url} names {leader_url} as PD's leader, which does not lead");
            Err(Verdict::Rediscover(text))
        }
        Err(failed) => {
            let Ok(told) = told.parse() else {
                return Err(failed);
            };
            tracing::debug!(
                through = url,
                leader = leader_url,
                "PD's leader is unreachable"
            );
            Ok((found(url, Route(Some(told)))?, answer))
        }
    }
}

/// Whether a member says that it leads itself.
fn leads(members: &Members, answer: &pdpb::GetMembersResponse, url: &str) -> bool {
    let leader = answer.leader.iter().flat_map(|leader| &leader.client_urls);
    leader
        .filter_map(|told| members.normalize(told))
        .any(|told| told == url)
}

/// What a member says of its cluster; refuses another one than `expected`.
pub(crate) async fn get_members(
    members: &Members,
    url: &str,
    expected: u64,
    limit: Duration,
) -> Result<pdpb::GetMembersResponse, Verdict> {
    let answer = ask(members, url, expected, limit).await;
    match &answer {
        Ok(_) => members.answered(url),
        Err(_) => members.failed(url),
    }
    answer
}

async fn ask(
    members: &Members,
    url: &str,
    expected: u64,
    limit: Duration,
) -> Result<pdpb::GetMembersResponse, Verdict> {
    let channel = members.channel(url);
    let mut stub = Stub::new(channel.map_err(|e| Verdict::Fail(PdError::from(e)))?);
    let answer = match timeout(limit, stub.get_members(pdpb::GetMembersRequest::default())).await {
        Ok(Ok(answer)) => answer.into_inner(),
        Ok(Err(status)) => {
            return Err(Verdict::Rediscover(format!("{url}: {}", describe(&status))));
        }
        Err(_) => return Err(Verdict::Rediscover(format!("{url} did not answer in time"))),
    };
    let attempt = Attempt {
        call: "GetMembers",
        endpoint: url,
        cluster_id: expected,
    };
    if let Some(verdict) = judge_header(&attempt, answer.header.as_ref()) {
        return Err(verdict);
    }
    match answer.header.as_ref().map_or(0, |h| h.cluster_id) {
        0 => Err(Verdict::Rediscover(format!("{url} gave no cluster id"))),
        _ => Ok(answer),
    }
}
