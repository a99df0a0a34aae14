//! Keeps temporary credentials until their end if they cannot be renewed. So a service that is down for minutes, or a token file that is
//! being replaced, stops nothing.

use std::error::Error;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::client::HttpClient;

use super::{IssueError, Issuer};
use crate::cloud::response::{ErrorResponse, shorten};
use crate::cloud::sendable::Sendable;
use crate::error::{find_cause, with_causes};

const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(200);
/// More than any service grants, and no sum with it overflows.
const MAX_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// `object_store` renews credentials this long before their end.
const LIBRARY_MARGIN: Duration = Duration::from_secs(240);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

type Provider<C> = Arc<dyn CredentialProvider<Credential = C>>;

enum Origin<C> {
    Issuer(HttpClient, Arc<dyn Issuer<C>>),
    /// It has its own cache and retries.
    Library(Provider<C>),
}

pub(super) struct Renewed<C> {
    name: String,
    origin: Origin<C>,
    held: Mutex<Option<Held<C>>>,
    renewing: tokio::sync::Mutex<()>,
}

/// With the time of day, which passes while a machine sleeps.
struct Held<C> {
    credential: Arc<C>,
    renew_at: SystemTime,
    end: SystemTime,
}

impl<C> fmt::Debug for Renewed<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Renewed({})", self.name)
    }
}

impl<C: Sendable> Renewed<C> {
    /// Renews the credentials of `issuer` after half of their lifetime. `name` stands for it in errors.
    pub(super) fn issued(
        name: String,
        client: HttpClient,
        issuer: Arc<dyn Issuer<C>>,
    ) -> Arc<Self> {
        Self::new(name, Origin::Issuer(client, issuer))
    }

    /// Wraps a provider of `object_store`.
    pub(super) fn cached(name: String, provider: Provider<C>) -> Arc<Self> {
        Self::new(name, Origin::Library(provider))
    }

    fn new(name: String, origin: Origin<C>) -> Arc<Self> {
        Arc::new(Self {
            name,
            origin,
            held: Mutex::default(),
            renewing: tokio::sync::Mutex::default(),
        })
    }

    fn held(&self) -> MutexGuard<'_, Option<Held<C>>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The valid credentials, and whether they are due for renewal.
    fn valid(&self, now: SystemTime) -> Option<(Arc<C>, bool)> {
        let held = self.held();
        let held = held.as_ref().filter(|held| now < held.end)?;
        Some((held.credential.clone(), held.renew_at <= now))
    }

    async fn renew(&self, now: SystemTime) -> Result<Arc<C>, IssueError> {
        let (credential, interval, lifetime) = match &self.origin {
            Origin::Library(provider) => {
                let credential = provider.get_credential().await.map_err(IssueError::of)?;
                (credential, Duration::from_secs(1), LIBRARY_MARGIN)
            }
            Origin::Issuer(client, issuer) => {
                let (credential, lifetime) = issue_with_retries(client, issuer.as_ref()).await?;
                let lifetime = lifetime.min(MAX_LIFETIME);
                (Arc::new(credential), lifetime / 2, lifetime)
            }
        };
        credential.check().map_err(|message| IssueError {
            message,
            is_final: true,
        })?;
        *self.held() = Some(Held {
            credential: credential.clone(),
            renew_at: now + interval,
            end: now + lifetime,
        });
        Ok(credential)
    }

    async fn at(&self, now: SystemTime) -> Result<Arc<C>, IssueError> {
        let _renewing = match (self.valid(now), self.renewing.try_lock()) {
            (Some((credential, false)), _) | (Some((credential, true)), Err(_)) => {
                return Ok(credential);
            }
            (_, Ok(guard)) => guard,
            (None, Err(_)) => self.renewing.lock().await,
        };
        // Another request may have renewed them meanwhile.
        match self.valid(now) {
            Some((credential, false)) => Ok(credential),
            Some((credential, true)) => Ok(self.renew(now).await.unwrap_or_else(|_| {
                if let Some(held) = self.held().as_mut() {
                    held.renew_at = now + RETRY_INTERVAL;
                }
                credential
            })),
            None => self.renew(now).await,
        }
    }
}

async fn issue_with_retries<C>(
    client: &HttpClient,
    issuer: &dyn Issuer<C>,
) -> Result<(C, Duration), IssueError> {
    for attempt in 1..ATTEMPTS {
        match issuer.issue(client).await {
            Err(error) if !error.is_final => {}
            result => return result,
        }
        tokio::time::sleep(PAUSE * attempt).await;
    }
    issuer.issue(client).await
}

#[async_trait]
impl<C: Sendable> CredentialProvider for Renewed<C> {
    type Credential = C;

    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        self.at(SystemTime::now()).await.map_err(|error| {
            let message = format!(
                "no credentials from {}: {}",
                self.name,
                shorten(&error.message)
            );
            object_store::Error::Generic {
                store: "credentials",
                source: Box::new(IssueError { message, ..error }),
            }
        })
    }
}

impl IssueError {
    /// From an error of `object_store` or its HTTP client.
    pub fn of(error: impl Error + 'static) -> Self {
        let text = with_causes(&error);
        match (
            find_cause::<IssueError>(&error),
            ErrorResponse::in_text(&text),
        ) {
            (None, Some(response)) => response.into(),
            (cause, _) => IssueError {
                message: text,
                is_final: cause.is_some_and(|cause| cause.is_final),
            },
        }
    }
}

impl From<ErrorResponse> for IssueError {
    fn from(response: ErrorResponse) -> Self {
        IssueError {
            is_final: !response.may_pass(),
            message: response.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

    use object_store::client::{HttpConnector, ReqwestConnector};
    use object_store::gcp::GcpCredential;

    use super::*;

    /// Issues consecutive numbers for an hour each, unless it is down.
    #[derive(Default)]
    struct Numbers {
        requests: AtomicU64,
        is_down: AtomicBool,
    }

    #[async_trait]
    impl Issuer<GcpCredential> for Numbers {
        async fn issue(&self, _: &HttpClient) -> Result<(GcpCredential, Duration), IssueError> {
            let bearer = (self.requests.fetch_add(1, Relaxed) + 1).to_string();
            if self.is_down.load(Relaxed) {
                return Err(IssueError::of(std::io::Error::other("down")));
            }
            Ok((GcpCredential { bearer }, Duration::from_secs(3600)))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_are_renewed_at_half_time_and_kept_until_their_end_if_that_fails() {
        let numbers = Arc::new(Numbers::default());
        let client = ReqwestConnector::default().connect(&Default::default());
        let renewed = Renewed::issued(String::new(), client.unwrap(), numbers.clone());
        let at = async |minute: u64| {
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(60 * minute);
            renewed.at(now).await.map(|token| token.bearer.clone())
        };
        assert_eq!(at(0).await.unwrap(), "1");
        assert_eq!(at(29).await.unwrap(), "1");
        assert_eq!(at(30).await.unwrap(), "2");
        numbers.is_down.store(true, Relaxed);
        assert_eq!(at(60).await.unwrap(), "2");
        let requests = numbers.requests.load(Relaxed);
        assert_eq!(at(60).await.unwrap(), "2");
        assert_eq!(numbers.requests.load(Relaxed), requests);
        assert_eq!(at(89).await.unwrap(), "2");
        assert_eq!(at(90).await.unwrap_err().message, "down");
        numbers.is_down.store(false, Relaxed);
        assert_ne!(at(91).await.unwrap(), "2");
    }
}
