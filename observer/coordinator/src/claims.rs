//! Tells the sidecars that the claim on the archive of their task holds: who renews it decides that, and who writes has
//! to know it. Two calls each, with the reason at [`Grant`]. Both ask for no region, so that a sidecar of before, which
//! does not know the metadata, has nothing to answer and is left alone.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{StreamExt, iter};
use pitr_authority::claim::grants::Grant;
use pitr_authority::request_metadata::{CLAIM, MOMENT, encode_grant};
use pitr_cluster::tls::Security;
use pitr_proto::logbackup::GetLastFlushTsOfRegionRequest;
use pitr_proto::logbackup::log_backup_client::LogBackupClient;
use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::transport::Channel;

use crate::directory::Endpoint;
use crate::streams::{client, for_task};

/// How long a sidecar may take.
const CALL: Duration = Duration::from_secs(2);
/// Sidecars that are called at a time.
const AT_A_TIME: usize = 16;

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
            if !self.known.contains_key(address)
                && let Ok(client) = client(&self.security, address)
            {
                let told = None;
                self.known.insert(address.clone(), Sidecar { client, told });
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
        if self.call(registered, encode_grant(&grant)).await.is_some() {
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
