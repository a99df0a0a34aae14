//! The files with which Google's tools identify themselves ("application default credentials"). Those of a service
//! account are `object_store`'s matter, those of a user ours: it knows them by path only. Others are refused by name.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::client::HttpClient;
use object_store::gcp::{GcpCredential, GcpCredentialProvider};
use pitr_format::text;
use serde_json::Value;

use super::answers::{refused, text_of, unanswered};
use super::http_client::form;
use super::lender::Lender;
use super::sendable::{check_url, header_text};
use crate::redact::Secret;

/// How a file proves who we are.
pub(super) enum Kind {
    /// A key that signs requests for tokens.
    ServiceAccount,
    /// What `gcloud auth application-default login` leaves.
    User(Login),
}

/// The login of a user, good until it is withdrawn.
#[derive(Debug)]
pub(super) struct Login {
    client_id: String,
    client_secret: Secret,
    refresh_token: Secret,
    /// Where it is exchanged.
    pub(super) token_uri: String,
}

impl Kind {
    /// Reads the content of a file.
    pub(super) fn of(text: &str) -> Result<Self, String> {
        let file: Value =
            serde_json::from_str(text).map_err(|_| "the Google credentials are not JSON")?;
        let part = |name: &str| match file[name].as_str() {
            Some(value) => Ok(value.trim().to_owned()),
            None => Err(format!("the Google credentials have no {name:?}")),
        };
        // Where an emulator answers.
        if let Some(url) = file["gcs_base_url"].as_str() {
            check_url("gcs_base_url in the credentials of Google", url)?;
        }
        match file["type"].as_str().unwrap_or("service_account") {
            "service_account" => Ok(Self::ServiceAccount),
            "authorized_user" => {
                let token_uri = part("token_uri")
                    .unwrap_or_else(|_| "https://oauth2.googleapis.com/token".to_owned());
                check_url("token_uri in the credentials of Google", &token_uri)?;
                Ok(Self::User(Login {
                    client_id: part("client_id")?,
                    client_secret: Secret::new(part("client_secret")?),
                    refresh_token: Secret::new(part("refresh_token")?),
                    token_uri,
                }))
            }
            other => Err(format!(
                "Google credentials of type {other:?} are not supported: use a service account key, a login from `gcloud \
                 auth application-default login`, or the identity of the machine or pod"
            )),
        }
    }
}

/// Exchanges a login for tokens.
#[derive(Debug)]
pub(super) struct User {
    pub(super) client: HttpClient,
    pub(super) login: Login,
}

#[async_trait]
impl Lender for User {
    type Credential = GcpCredential;

    async fn lend(&self) -> object_store::Result<(GcpCredential, Duration)> {
        let login = &self.login;
        let fields = [
            ("grant_type", "refresh_token"),
            ("client_id", &login.client_id),
            ("client_secret", login.client_secret.reveal()),
            ("refresh_token", login.refresh_token.reveal()),
        ];
        let asked = form(&login.token_uri, &fields)?;
        let answer = self
            .client
            .execute(asked)
            .await
            .map_err(|error| unanswered(&login.token_uri, &error))?;
        let secrets = [login.client_secret.clone(), login.refresh_token.clone()];
        let text = text_of(answer, &login.token_uri, &secrets).await?;
        let told: Value = serde_json::from_str(&text).unwrap_or_default();
        let Some(bearer) = told["access_token"].as_str() else {
            return Err(refused(&login.token_uri, "the answer has no token".into()));
        };
        let bearer =
            header_text("the token", bearer).map_err(|why| refused(&login.token_uri, why))?;
        let lasts = told["expires_in"].as_u64().unwrap_or(3600);
        Ok((GcpCredential { bearer }, Duration::from_secs(lasts)))
    }
}

/// How often it is looked whether a file was replaced.
const LOOK: Duration = Duration::from_secs(60);

type Build = dyn Fn(&str) -> object_store::Result<GcpCredentialProvider> + Send + Sync;

/// The identity in a file, which is another one once the file is replaced: keys are exchanged while logs run.
pub(super) struct FromFile {
    file: PathBuf,
    build: Box<Build>,
    state: Mutex<State>,
}

struct State {
    text: String,
    provider: GcpCredentialProvider,
    looked: Instant,
}

impl std::fmt::Debug for FromFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FromFile({})", self.file.display())
    }
}

impl FromFile {
    pub(super) fn open(file: &Path, build: Box<Build>) -> object_store::Result<Self> {
        let text = read(file)?;
        let provider = build(&text)?;
        Ok(Self {
            file: file.to_owned(),
            build,
            state: Mutex::new(State {
                text,
                provider,
                looked: Instant::now(),
            }),
        })
    }

    fn provider(&self) -> GcpCredentialProvider {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.looked.elapsed() >= LOOK {
            state.looked = Instant::now();
            // A file that is half written is read again later.
            if let Ok(text) = read(&self.file) {
                if text != state.text {
                    if let Ok(provider) = (self.build)(&text) {
                        (state.text, state.provider) = (text, provider);
                    }
                }
            }
        }
        Arc::clone(&state.provider)
    }
}

fn read(file: &Path) -> object_store::Result<String> {
    pitr_env::secret_file::read(file)
        .and_then(text::decode)
        .map_err(|error| {
            let why = format!("cannot read the Google credentials: {error}");
            refused(&file.display().to_string(), why)
        })
}

#[async_trait]
impl CredentialProvider for FromFile {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        self.provider().get_credential().await
    }
}

#[cfg(test)]
mod tests {
    use object_store::StaticCredentialProvider;

    use super::*;

    #[tokio::test]
    async fn a_file_that_is_replaced_while_a_log_runs_gives_the_new_identity() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key.json");
        let build = |text: &str| -> object_store::Result<GcpCredentialProvider> {
            let bearer = text.to_owned();
            Ok(Arc::new(StaticCredentialProvider::new(GcpCredential {
                bearer,
            })))
        };
        std::fs::write(&file, "old").unwrap();
        let identity = FromFile::open(&file, Box::new(build)).unwrap();
        let after_a_minute = async || {
            {
                let mut state = identity.state.lock().unwrap();
                state.looked = state.looked.checked_sub(LOOK).unwrap();
            }
            identity.get_credential().await.unwrap().bearer.clone()
        };
        assert_eq!(after_a_minute().await, "old");
        std::fs::write(&file, "new").unwrap();
        assert_eq!(after_a_minute().await, "new");
        std::fs::remove_file(&file).unwrap();
        assert_eq!(after_a_minute().await, "new");
    }
}
