//! The HTTP clients of one storage. They take the proxy of the environment or the direct way, trust the company's own
//! authority, and see to it that a failure says what failed:
//!
//! * A refused HEAD has no body, so nobody could say why: the same is asked with a GET, and that answer is passed on.
//! * Refusals whose status misleads are explained ([`super::answers`]).
//! * A proxy that refuses, and a certificate that nobody here trusts, are named.

use std::fmt;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use async_trait::async_trait;
use http::header::{AUTHORIZATION, CONTENT_TYPE, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{Certificate, ClientOptions};

use super::ConnectionPool;
use super::answers::{KeysOf, meaning_of_s3};
use super::guessed_region::{self, GuessedRegion};
use super::listing::ReadsListings;
use super::network::{Network, Proxy};
use super::response::with_advice;
use super::self_signed::SelfSignedConnector;
use super::sendable::check_url;
use super::temporary::system_time;
use crate::error::with_causes;
use crate::redact::{Secret, scrub};

/// The header of S3's protocol that temporary keys come with.
const SESSION_TOKEN: &str = "x-amz-security-token";

/// Makes the clients.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    /// Whether the clients read and write objects, and so need [`ReadsListings`].
    pub(super) is_for_objects: bool,
    pub(super) network: Network,
    pub(super) protocol: Protocol,
}

/// Whose refusals are read.
#[derive(Clone, Debug)]
pub(super) enum Protocol {
    S3(Arc<S3>),
    Azure {
        /// How the SAS token has ended, if it has an end.
        ended: Option<SasEnd>,
    },
    /// The providers of `object_store` for AWS. It would refuse an STS without TLS, such as MinIO's.
    Sts {
        allows_http: bool,
    },
    /// Google's, whose refusals say what they mean, and services that lend credentials, whose refusals whoever asks
    /// reads himself.
    Other,
}

/// When a shared access signature ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct SasEnd {
    pub(super) at: jiff::Timestamp,
    pub(super) keys: KeysOf,
}

/// How requests to S3 are signed.
#[derive(Debug)]
pub(super) struct S3 {
    pub(super) region: String,
    /// Only if neither the URL nor the environment names the region.
    pub(super) guessed: Option<GuessedRegion>,
    pub(super) keys: KeysOf,
    /// Known once the client is built, before its first request.
    pub(super) credentials: OnceLock<AwsCredentialProvider>,
}

impl S3 {
    /// The request as the bucket's region wants it; as it is where the credentials are not known.
    async fn signed_for(&self, region: &str, request: HttpRequest) -> HttpRequest {
        let Some(credentials) = self.credentials.get() else {
            return request;
        };
        let signed = credentials.get_credential().await.and_then(|credential| {
            guessed_region::sign_for(region, &self.region, &credential, request.clone())
        });
        signed.unwrap_or(request)
    }

    /// Where the bucket is, as far as known.
    fn region(&self) -> &str {
        let real = self.guessed.as_ref().and_then(GuessedRegion::real);
        real.unwrap_or(&self.region)
    }
}

impl Connector {
    /// For other services than a bucket.
    pub(super) fn plain(network: &Network, protocol: Protocol) -> Self {
        Self {
            is_for_objects: false,
            network: network.clone(),
            protocol,
        }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = match self.protocol {
            Protocol::Sts { allows_http: true } => options.clone().with_allow_http(true),
            _ => options.clone(),
        };
        let pool = self.network.connections.as_ref();
        let clients = Clients::new(self, &options, Arc::new(ReqwestConnector::default()), pool)?;
        Ok(HttpClient::new(Service {
            connector: self.clone(),
            options,
            clients: RwLock::new(Arc::new(clients)),
        }))
    }
}

/// A request without headers and body.
pub(super) fn request(method: Method, url: &str) -> object_store::Result<HttpRequest> {
    let invalid = |why: String| object_store::Error::Generic {
        store: "HTTP",
        source: why.into(),
    };
    check_url("it", url).map_err(invalid)?;
    let built = http::Request::builder().method(method).uri(url);
    let built = built.body(HttpRequestBody::empty());
    built.map_err(|error| invalid(format!("{url} is not a URL: {error}")))
}

/// One for each way out.
struct Clients {
    direct: HttpClient,
    http: Option<HttpClient>,
    https: Option<HttpClient>,
    /// Selects the requests for `http` and `https`.
    proxied: Option<Matcher>,
}

impl Clients {
    fn new(
        connector: &Connector,
        options: &ClientOptions,
        mut base: Arc<dyn HttpConnector>,
        pool: Option<&ConnectionPool>,
    ) -> object_store::Result<Self> {
        if connector.is_for_objects {
            base = Arc::new(ReadsListings(base));
        }
        let (options, authorities) = trusting(&connector.network, options)?;
        let connect = |options: &ClientOptions| match pool {
            Some(pool) => pool.client(base.as_ref(), options, &authorities),
            None => base.connect(options),
        };
        let Some(proxies) = &connector.network.proxies else {
            return Ok(Self {
                direct: connect(&options)?,
                http: None,
                https: None,
                proxied: None,
            });
        };
        let through = |proxy: Option<&Proxy>| {
            let proxy = proxy.map(|proxy| options.clone().with_proxy_url(proxy.url.reveal()));
            proxy.as_ref().map(connect).transpose()
        };
        // A proxy that nobody uses is the way to say "none": otherwise the client reads the environment itself.
        let direct = options.clone().with_proxy_url("http://localhost");
        let direct = direct.with_proxy_excludes("*,0.0.0.0/0,::/0");
        Ok(Self {
            direct: connect(&direct)?,
            http: through(proxies.http())?,
            https: through(proxies.https())?,
            proxied: Some(proxies.matcher()),
        })
    }
}

/// The options with the company's authorities, and the content of their file.
fn trusting(
    network: &Network,
    options: &ClientOptions,
) -> object_store::Result<(ClientOptions, Vec<u8>)> {
    let Some(path) = &network.ca_path else {
        return Ok((options.clone(), Vec::new()));
    };
    let unusable = |why: String| object_store::Error::Generic {
        store: "TLS",
        source: format!("cannot use the ca-path {}: {why}", path.display()).into(),
    };
    let pem = pitr_env::secret_file::read(path).map_err(|error| unusable(error.to_string()))?;
    let found = Certificate::from_pem_bundle(&pem).map_err(|error| unusable(error.to_string()))?;
    if found.is_empty() {
        return Err(unusable("there is no certificate in it".to_owned()));
    }
    let trusting = found
        .into_iter()
        .fold(options.clone(), ClientOptions::with_root_certificate);
    Ok((trusting, pem))
}

struct Service {
    connector: Connector,
    options: ClientOptions,
    clients: RwLock<Arc<Clients>>,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.connector)
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let web_token = trim_web_token(&mut request);
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let mut secrets = secrets_in(request.headers());
        secrets.extend(web_token);
        let are_temporary = request.headers().contains_key(SESSION_TOKEN);
        let guessed = match &self.connector.protocol {
            Protocol::S3(s3) => s3.guessed.as_ref().map(|guessed| (s3, guessed)),
            _ => None,
        };
        let answer = match guessed {
            Some((s3, guessed)) => self.send_to_bucket(s3, guessed, request).await?,
            None => self.send(request).await?,
        };
        if answer.status().is_success() || answer.status() == StatusCode::NOT_MODIFIED {
            return Ok(answer);
        }
        self.explain((&method, &uri), answer, &secrets, are_temporary)
            .await
    }
}

impl Service {
    fn clients(&self) -> Arc<Clients> {
        let clients = self.clients.read();
        Arc::clone(&clients.unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends a request to the region that was guessed, or to the one that S3 named since.
    async fn send_to_bucket(
        &self,
        s3: &S3,
        guessed: &GuessedRegion,
        request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        if let Some(region) = guessed.real() {
            return self.send(s3.signed_for(region, request).await).await;
        }
        let answer = self.send(request.clone()).await?;
        match guessed.learn(&s3.region, &answer) {
            Some(region) => self.send(s3.signed_for(region, request).await).await,
            None => Ok(answer),
        }
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let uri = request.uri().clone();
        let first = match self.send_once(&self.clients(), request.clone()).await {
            Err(error) if is_about_certificates(&error) => error,
            answer => return answer,
        };
        if let Some(pool) = &self.connector.network.connections {
            pool.clear();
        }
        // The trusted certificates may have changed since they were read, or the server's may be one of them.
        let Some(clients) = self.trust_anew() else {
            return Err(self.name_certificate(&uri, &first));
        };
        let answer = self.send_once(&clients, request).await;
        match &answer {
            Err(error) if is_about_certificates(error) => {
                return Err(self.name_certificate(&uri, error));
            }
            Err(_) => {}
            Ok(_) => {
                *self.clients.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(clients)
            }
        }
        answer
    }

    async fn send_once(
        &self,
        clients: &Clients,
        request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let uri = request.uri().clone();
        let Some((proxy, client)) = self.proxy_for(clients, &uri) else {
            return clients.direct.execute(request).await;
        };
        let told = match client.execute(request).await {
            Ok(answer) if is_of_a_proxy(&uri, &answer) => {
                let status = answer.status();
                let kind = match status.is_server_error() {
                    true => HttpErrorKind::Connect,
                    false => HttpErrorKind::Unknown,
                };
                HttpError::new_boxed(kind, format!("it answered {status}").into())
            }
            Err(error) if !is_about_certificates(&error) => error,
            answer => return answer,
        };
        let host = uri.host().unwrap_or_default();
        let what = format!(
            "the proxy {proxy} did not let the request through; if {host} is reached without it, add {host} to NO_PROXY"
        );
        Err(with_words(what, told))
    }

    /// The proxy for a request, if it takes one.
    fn proxy_for<'a>(
        &'a self,
        clients: &'a Clients,
        uri: &Uri,
    ) -> Option<(&'a Proxy, &'a HttpClient)> {
        let proxies = self.connector.network.proxies.as_ref()?;
        clients.proxied.as_ref()?.intercept(uri)?;
        if uri.scheme_str() == Some("https") {
            proxies.https().zip(clients.https.as_ref())
        } else {
            proxies.http().zip(clients.http.as_ref())
        }
    }

    fn trust_anew(&self) -> Option<Clients> {
        let (_, pem) = trusting(&self.connector.network, &self.options).ok()?;
        let base = Arc::new(SelfSignedConnector::new(&pem)?);
        Clients::new(&self.connector, &self.options, base, None).ok()
    }

    fn name_certificate(&self, uri: &Uri, error: &HttpError) -> HttpError {
        let host = uri.host().unwrap_or_default();
        let text = with_causes(error);
        let reason = text
            .rsplit("invalid peer certificate: ")
            .next()
            .unwrap_or_default();
        // An authority that was made anew under its old name shows in its signature only.
        let is_unknown = ["UnknownIssuer", "BadSignature", "CaUsedAsEndEntity"]
            .iter()
            .any(|word| reason.contains(word));
        let what = match &self.connector.network.ca_path {
            _ if reason.contains("UnsupportedCertVersion") => format!(
                "the certificate of {host} has the obsolete X.509 version 1: create one with a subjectAltName"
            ),
            _ if !is_unknown => format!("the certificate of {host} is not valid: {reason}"),
            Some(path) => format!(
                "the certificate of {host} is signed neither by an authority that this system trusts nor by one in {}",
                path.display()
            ),
            None => format!(
                "the certificate of {host} is signed by no authority that this system trusts; name the file of your \
                 company's authority: `ca-path=FILE` in the URL, `storage.ca-path` in the configuration of `serve`"
            ),
        };
        HttpError::new_boxed(error.kind(), what.into())
    }

    /// Passes a refusal on, with its reason in the body.
    async fn explain(
        &self,
        (method, uri): (&Method, &Uri),
        answer: HttpResponse,
        secrets: &[Secret],
        are_temporary: bool,
    ) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = answer.into_parts();
        let mut body = text(body.bytes().await?.as_ref(), secrets);
        match &self.connector.protocol {
            Protocol::S3(s3) => {
                let silent = [
                    StatusCode::MOVED_PERMANENTLY,
                    StatusCode::BAD_REQUEST,
                    StatusCode::FORBIDDEN,
                ];
                if *method == Method::HEAD && silent.contains(&head.status) {
                    if let Some(said) = self.ask_why(s3, uri).await {
                        body = said;
                    }
                }
                let (headers, region) = (&head.headers, s3.region());
                let keys = (s3.keys, are_temporary);
                let known = meaning_of_s3(head.status, headers, &body, region, keys);
                if let Some((status, meaning)) = known {
                    head.status = status;
                    body = with_advice(&body, &meaning);
                }
            }
            Protocol::Azure { ended } => {
                let word = head.headers.get("x-ms-error-code");
                if let Some(word) = word.and_then(|word| word.to_str().ok()) {
                    if body.is_empty() {
                        body = format!("<Error><Code>{word}</Code></Error>");
                    }
                }
                let over = ended
                    .filter(|sas| system_time(sas.at).is_some_and(|end| end.elapsed().is_ok()));
                if let Some(sas) = over {
                    if head.status == StatusCode::FORBIDDEN {
                        let advice = sas.keys.advice_when_ended();
                        body = with_advice(&body, &format!("{advice} (sas-token, at {})", sas.at));
                    }
                }
            }
            Protocol::Sts { .. } | Protocol::Other => {}
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }

    /// The words of a refusal that came without any: those of a GET, of which one byte is asked.
    async fn ask_why(&self, s3: &S3, uri: &Uri) -> Option<String> {
        let credentials = s3.credentials.get()?.get_credential().await.ok()?;
        let mut asked = request(Method::GET, &uri.to_string()).ok()?;
        let one_byte = HeaderValue::from_static("bytes=0-0");
        asked.headers_mut().insert(RANGE, one_byte);
        let signer = AwsAuthorizer::new(&credentials, "s3", s3.region());
        signer.try_authorize(&mut asked, None).ok()?;
        let secrets = secrets_in(asked.headers());
        let answer = self.send(asked).await.ok()?;
        if answer.status().is_success() {
            return None;
        }
        let body = answer.into_body().bytes().await.ok()?;
        Some(text(&body, &secrets))
    }
}

/// Returns the token in a request of `object_store` for a web identity, and removes the line break that its file may have.
fn trim_web_token(request: &mut HttpRequest) -> Option<Secret> {
    let (_, token) = request.uri().query()?.split_once("&WebIdentityToken=")?;
    let trimmed = token
        .trim_end_matches("%0A")
        .trim_end_matches("%0D")
        .to_owned();
    let uri = request.uri().to_string();
    *request.uri_mut() = format!("{}{trimmed}", uri.strip_suffix(token)?)
        .parse()
        .ok()?;
    Some(Secret::new(trimmed))
}

/// What a server could repeat of a request, and nobody knew when the storage was opened.
fn secrets_in(headers: &HeaderMap) -> Vec<Secret> {
    let names = [SESSION_TOKEN, AUTHORIZATION.as_str()];
    let values = names.into_iter().filter_map(|name| headers.get(name));
    let values = values.filter_map(|value| value.to_str().ok());
    let values = values.map(|value| value.strip_prefix("Bearer ").unwrap_or(value));
    values.map(|value| Secret::new(value.to_owned())).collect()
}

fn text(body: &[u8], secrets: &[Secret]) -> String {
    let text = String::from_utf8_lossy(body);
    match secrets.iter().any(|secret| text.contains(secret.reveal())) {
        true => scrub(&text, secrets),
        false => text.into_owned(),
    }
}

/// Whether an error is a proxy's: it answers for a server only where nothing is encrypted, with a page for people, and
/// has none of the marks that storages leave on every answer.
fn is_of_a_proxy(uri: &Uri, answer: &HttpResponse) -> bool {
    const MARKS: [&str; 4] = [
        "x-amz-request-id",
        "x-ms-request-id",
        "x-guploader-uploadid",
        "x-goog-request-id",
    ];
    let headers = answer.headers();
    let kind = headers.get(CONTENT_TYPE);
    let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    match answer.status().as_u16() {
        407 => true,
        403 | 502..=504 => {
            uri.scheme_str() == Some("http")
                && !["xml", "json"].iter().any(|form| kind.contains(form))
                && !MARKS.iter().any(|mark| headers.contains_key(*mark))
        }
        _ => false,
    }
}

fn is_about_certificates(error: &HttpError) -> bool {
    with_causes(error).contains("invalid peer certificate")
}

/// The same error, with what it means before it.
fn with_words(what: String, error: HttpError) -> HttpError {
    let words = format!("{what}: {}", with_causes(&error));
    HttpError::new_boxed(error.kind(), words.into())
}
