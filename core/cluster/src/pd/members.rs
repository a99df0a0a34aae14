//! Where the members of one cluster's PD are reached. The client of PD and that of PD's etcd share it,
//! and both keep it up to date, also while nothing fails: members are replaced one by one, and in
//! the end none is left of those that were there when the process started.
//!
//! The order in which members are asked: the one that answered last, then those that the newest list
//! names, then the end points that were given, then those that failed. The given ones are never
//! forgotten: a port forward or a load balancer may be all that is reachable from here. Everything
//! else goes as soon as the newest list no longer names it.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use crate::net::{AddressError, normalize, pd_channel};
use crate::tls::Security;

/// So long a member is asked alone before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(250);
/// A cluster has a handful of members; a list that names more is cut.
const MAX_NAMED: usize = 64;

/// The members as far as they are known.
pub(crate) struct Members {
    security: Security,
    given: Vec<String>,
    state: Mutex<State>,
}

struct State {
    /// What the newest member list names.
    named: Vec<String>,
    /// The one that answered last.
    answered: Option<String>,
    /// Those that failed since they answered, longest ago first.
    failed: Vec<String>,
    channels: BTreeMap<String, Channel>,
    /// When a member answered last.
    heard: Instant,
}

impl Members {
    /// Knows the given end points only.
    pub fn new(security: &Security, endpoints: &[String]) -> Result<Members, AddressError> {
        let given = endpoints.iter().map(|e| normalize(security, e));
        Ok(Members::at(security, given.collect::<Result<_, _>>()?))
    }

    /// The members that are known now, for a client that shares no connection with this one.
    pub fn without_connections(&self) -> Members {
        Members::at(&self.security, self.urls())
    }

    fn at(security: &Security, given: Vec<String>) -> Members {
        Members {
            security: security.clone(),
            given,
            state: Mutex::new(State {
                named: Vec::new(),
                answered: None,
                failed: Vec::new(),
                channels: BTreeMap::new(),
                heard: Instant::now(),
            }),
        }
    }

    /// What the newest member list names; the given end points before there is one.
    pub fn named(&self) -> Vec<String> {
        let state = self.state.lock();
        match &state.named[..] {
            [] => self.given.clone(),
            named => named.to_vec(),
        }
    }

    /// Every URL, in the order in which they are to be asked.
    pub fn urls(&self) -> Vec<String> {
        let state = self.state.lock();
        let lively = state.named.iter().chain(&self.given);
        let lively = lively.filter(|url| !state.failed.contains(url));
        let all = state.answered.iter().chain(lively).chain(&state.failed);
        let mut urls = Vec::new();
        for url in all {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    /// What was given, and the members that this PD names, for messages: a reader may know only the former.
    pub fn described(&self) -> Vec<String> {
        let state = self.state.lock();
        let members = state.named.iter().filter(|url| !self.given.contains(url));
        let described = members.map(|url| format!("{url} (a member of that PD)"));
        self.given.iter().cloned().chain(described).collect()
    }

    /// A member's channel; dials at its first use.
    pub fn channel(&self, url: &str) -> Result<Channel, AddressError> {
        if let Some(channel) = self.state.lock().channels.get(url) {
            return Ok(channel.clone());
        }
        let channel = pd_channel(&self.security, url)?;
        let mut state = self.state.lock();
        let kept = state.channels.entry(url.to_owned()).or_insert(channel);
        Ok(kept.clone())
    }

    /// A member answered.
    pub fn answered(&self, url: &str) {
        let mut state = self.state.lock();
        state.heard = Instant::now();
        if state.answered.as_deref() != Some(url) && self.knows(&state, url) {
            state.failed.retain(|failed| failed != url);
            state.answered = Some(url.to_owned());
        }
    }

    /// A member did not answer, or not as one of this cluster. It is asked after all others, and dialled
    /// anew.
    pub fn failed(&self, url: &str) {
        let mut state = self.state.lock();
        state.channels.remove(url);
        state.answered = state.answered.take().filter(|answered| answered != url);
        state.failed.retain(|failed| failed != url);
        if self.knows(&state, url) {
            state.failed.push(url.to_owned());
        }
    }

    /// Takes over the newest member list: client URLs as the members advertise them.
    pub fn learn<'a>(&self, advertised: impl Iterator<Item = &'a String>) {
        let named = advertised.filter_map(|url| normalize(&self.security, url).ok());
        let named: Vec<_> = named.take(MAX_NAMED).collect();
        if named.is_empty() {
            return;
        }
        let known = |url: &String| named.contains(url) || self.given.contains(url);
        let mut state = self.state.lock();
        if named.iter().any(|url| !state.named.contains(url)) {
            tracing::debug!(members = ?named, "PD's members have changed");
        }
        state.answered = state.answered.take().filter(|url| known(url));
        state.failed.retain(|url| known(url));
        state.channels.retain(|url, _| known(url));
        state.named = named;
    }

    /// Whether a URL was given or is named by the newest member list.
    pub fn know(&self, url: &str) -> bool {
        self.knows(&self.state.lock(), url)
    }

    fn knows(&self, state: &State, url: &str) -> bool {
        self.given.iter().chain(&state.named).any(|u| u == url)
    }

    /// An advertised URL in the form that is dialled.
    pub fn normalize(&self, url: &str) -> Option<String> {
        normalize(&self.security, url).ok()
    }

    /// How long no member has answered anything.
    pub fn silent_for(&self) -> Duration {
        self.state.lock().heard.elapsed()
    }
}

/// Asks one after the other, the next one as soon as those before it failed or are slow, so that dead
/// ones cost a moment each. What the first one says that succeeds; else why each one failed.
pub(crate) async fn first_answer<T, E, F, Fut>(urls: Vec<String>, ask: F) -> Result<T, Vec<E>>
where
    F: Fn(String) -> Fut,
    Fut: Future<Output = Result<T, E>>,
{
    let mut waiting = urls.into_iter();
    let mut asked = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        asked.extend(waiting.next().map(&ask));
        tokio::select! {
            Some(answer) = asked.next() => match answer {
                Ok(answer) => return Ok(answer),
                Err(failure) => failures.push(failure),
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
            else => return Err(failures),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(given: &[&str]) -> Members {
        let given: Vec<_> = given.iter().map(|url| (*url).to_owned()).collect();
        Members::new(&Security::default(), &given).unwrap()
    }

    fn learn(members: &Members, hosts: &[&str]) {
        let urls: Vec<_> = hosts.iter().map(|host| format!("http://{host}/")).collect();
        members.learn(urls.iter());
    }

    fn hosts(members: &Members) -> Vec<String> {
        let urls = members.urls().into_iter();
        urls.map(|url| url.trim_start_matches("http://").to_owned())
            .collect()
    }

    #[test]
    fn the_living_are_asked_first_and_the_given_end_points_are_never_forgotten() {
        let members = members(&["lb:1"]);
        assert_eq!(hosts(&members), ["lb:1"]);
        learn(&members, &["a:1", "b:1", "c:1"]);
        assert_eq!(hosts(&members), ["a:1", "b:1", "c:1", "lb:1"]);
        members.answered("http://c:1");
        members.failed("http://a:1");
        assert_eq!(hosts(&members), ["c:1", "b:1", "lb:1", "a:1"]);
        members.failed("http://lb:1");
        assert_eq!(hosts(&members), ["c:1", "b:1", "a:1", "lb:1"]);
        members.answered("http://a:1");
        assert_eq!(hosts(&members), ["a:1", "b:1", "c:1", "lb:1"]);
    }

    #[test]
    fn members_that_left_are_forgotten_whatever_they_did_last() {
        let members = members(&["a:1"]);
        learn(&members, &["a:1", "b:1", "c:1"]);
        members.answered("http://b:1");
        members.failed("http://c:1");
        learn(&members, &["d:1", "e:1"]);
        assert_eq!(hosts(&members), ["d:1", "e:1", "a:1"]);
        assert!(!members.know("http://b:1") && members.know("http://a:1"));
        // What was under way when the list came changes nothing.
        members.failed("http://c:1");
        assert_eq!(hosts(&members), ["d:1", "e:1", "a:1"]);
        learn(&members, &[]);
        assert_eq!(hosts(&members), ["d:1", "e:1", "a:1"]);
    }

    #[tokio::test]
    async fn silent_ones_cost_a_moment_each_and_refusals_nothing() {
        let urls = ["silent", "silent", "refuses", "silent", "answers"];
        let ask = |url: String| async move {
            match url.as_str() {
                "silent" => std::future::pending().await,
                "refuses" => Err("refused"),
                _ => Ok(url),
            }
        };
        let began = Instant::now();
        let answer = first_answer(urls.map(str::to_owned).into(), ask).await;
        assert_eq!(answer.unwrap(), "answers");
        let took = began.elapsed();
        assert!(took >= HEAD_START * 3 && took < HEAD_START * 8, "{took:?}");
        let refused = first_answer(vec!["refuses".to_owned(); 2], ask).await;
        assert_eq!(refused.unwrap_err(), ["refused"; 2]);
    }
}
