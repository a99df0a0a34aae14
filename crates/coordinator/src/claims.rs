//! Tells the sidecars that the claim on the archive of their task holds: who renews it decides that, and who writes has
//! to know it. Two calls each, with the reason at [`Grant`]. Both ask for no region, so that a sidecar of before, which
//! does not know the metadata, has nothing to answer and is left alone.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{StreamExt, iter};
use pitr_authority::claim::grants::Grant;
use pitr_cluster::tls::Security;
use pitr_proto::logbackup::GetLastFlushTsOfRegionRequest;
use pitr_proto::logbackup::log_backup_client::LogBackupClient;
use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

use crate::directory::Endpoint;
use crate::streams::{client, for_task};

/// Request metadata: a [`Grant`], or nothing but the question for a moment.
const CLAIM: &str = "pitr-claim";
/// Metadata of the answer: a moment of the sidecar's clock.
const MOMENT: &str = "pitr-claim-moment";
/// How long a sidecar may take.
const CALL: Duration = Duration::from_secs(2);
/// Sidecars that are called at a time.
const AT_A_TIME: usize = 16;

fn encode(grant: &Grant) -> String {
    let ms = grant.holds.as_millis();
    format!("{} {ms} {}", grant.moment, grant.number)
}

fn decode(text: &str) -> Option<Grant> {
    let mut parts = text.split(' ');
    let mut next = || parts.next().filter(|part| !part.is_empty());
    Some(Grant {
        moment: next()?.to_owned(),
        holds: Duration::from_millis(next()?.parse().ok()?),
        number: next()?.to_owned(),
    })
}

/// What a request says of the claim: nothing, the question for a moment, or a grant.
pub fn heard(metadata: &MetadataMap) -> Option<Option<Grant>> {
    let text = metadata.get(CLAIM)?.to_str().ok()?;
    Some(decode(text))
}

/// Answers with a moment of the own clock.
pub fn answer(metadata: &mut MetadataMap, moment: &str) {
    if let Ok(moment) = moment.parse() {
        metadata.insert(MOMENT, moment);
    }
}

/// A claim that holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// Its number.
    pub number: String,
    /// Until then.
    pub until: Instant,
}

/// The sidecars of one task, and what they were told.
pub struct Sidecars {
    security: Security,
    registered: i64,
    /// By address.
    known: BTreeMap<String, Sidecar>,
}

struct Sidecar {
    client: LogBackupClient<Channel>,
    /// The process that answered, and the end of what it was told.
    told: Option<(String, Instant)>,
}

impl Sidecars {
    /// None is known yet.
    pub fn new(security: Security, registered: i64) -> Self {
        Sidecars {
            security,
            registered,
            known: BTreeMap::new(),
        }
    }

    /// Tells everybody who has not heard of this renewal yet.
    pub async fn tell(&mut self, endpoints: &[Endpoint], held: &Held) {
        let is_sidecar = |end: &&Endpoint| end.own_status_address.is_none();
        let addresses: Vec<_> = endpoints
            .iter()
            .filter(is_sidecar)
            .map(|e| &e.address)
            .collect();
        self.known.retain(|address, _| addresses.contains(&address));
        for address in addresses {
            if !self.known.contains_key(address) {
                if let Ok(client) = client(&self.security, address) {
                    let told = None;
                    self.known.insert(address.clone(), Sidecar { client, told });
                }
            }
        }
        let registered = self.registered;
        iter(self.known.values_mut())
            .for_each_concurrent(AT_A_TIME, |sidecar| sidecar.tell(registered, held))
            .await;
    }
}

impl Sidecar {
    async fn tell(&mut self, registered: i64, held: &Held) {
        let Some(moment) = self.call(registered, String::new()).await else {
            return;
        };
        // The moment was not later than now.
        let holds = held.until.saturating_duration_since(Instant::now());
        let process = moment.split('-').next().unwrap_or_default().to_owned();
        let told = Some((process, held.until));
        if self.told == told || holds.is_zero() {
            return;
        }
        let grant = Grant {
            moment,
            holds,
            number: held.number.clone(),
        };
        if self.call(registered, encode(&grant)).await.is_some() {
            self.told = told;
        }
    }

    /// The moment in the answer, if the sidecar knows of claims.
    async fn call(&mut self, registered: i64, text: String) -> Option<String> {
        let mut request: Request<_> =
            for_task(GetLastFlushTsOfRegionRequest::default(), registered);
        request.metadata_mut().insert(CLAIM, text.parse().ok()?);
        let answer = self.client.get_last_flush_ts_of_region(request);
        let answer = timeout(CALL, answer).await.ok()?.ok()?;
        let moment = answer.metadata().get(MOMENT)?.to_str().ok()?;
        Some(moment.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_read_back_and_a_question_is_none() {
        let grant = Grant {
            moment: "9f-12".to_owned(),
            holds: Duration::from_millis(59_001),
            number: "ab".to_owned(),
        };
        assert_eq!(decode(&encode(&grant)), Some(grant));
        for text in ["", "9f-12", "9f-12 x ab", "9f-12 5 "] {
            assert_eq!(decode(text), None, "{text:?}");
        }
        let mut metadata = MetadataMap::new();
        assert_eq!(heard(&metadata), None);
        metadata.insert(CLAIM, "".parse().unwrap());
        assert_eq!(heard(&metadata), Some(None));
    }
}
