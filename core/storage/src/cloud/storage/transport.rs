//! What happens to each request between `object_store` and the network.
//!
//! * An answer is waited for, and then each piece of it, but the whole has no limit: a large object on a slow line takes
//!   its time. A large request that got no answer gives the next one more time to be sent.
//! * Alibaba OSS and Tencent COS each have their own header for a write that must not replace an object ([`ForbidOverwrite`]).
//! * "Not implemented" is final, while `object_store` repeats whatever begins with a 5.

use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions, HeaderValue};
use tokio::time::{Instant, Sleep, sleep, timeout};

/// Smaller requests take no time on the line.
pub(super) const LARGE: u64 = 64 << 10;
/// So much more than the usual time a large request may get.
const MOST_PATIENT: u32 = 5;

/// Cloudflare R2 and Google allow one write or deletion a second to each name. Without this, all retries can fall into that second.
const THROTTLED_WRITE_PAUSE: Duration = Duration::from_millis(300);

type Answer = Result<HttpResponse, HttpError>;

/// Marks a write that OSS and COS must refuse if the object exists. Other servers ignore these headers, which are not signed.
#[derive(Clone, Copy)]
pub(super) struct ForbidOverwrite;

/// Makes a client.
pub(in crate::cloud) fn connect(
    base: &dyn HttpConnector,
    options: &ClientOptions,
) -> object_store::Result<HttpClient> {
    let patience = options.get_config_value(&ClientConfigKey::Timeout);
    let patience = patience.and_then(|text| humantime::parse_duration(&text).ok());
    let Some(patience) = patience else {
        return base.connect(options);
    };
    let options = options.clone().with_timeout_disabled();
    Ok(HttpClient::new(Client {
        inner: base.connect(&options)?,
        patience,
        for_large: Mutex::new(patience),
    }))
}

#[derive(Debug)]
struct Client {
    inner: HttpClient,
    /// How long an answer is waited for, and each piece of it.
    patience: Duration,
    /// The same where many bytes have to be sent before.
    for_large: Mutex<Duration>,
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Answer {
        if request.extensions().get::<ForbidOverwrite>().is_some() {
            for name in ["x-oss-forbid-overwrite", "x-cos-forbid-overwrite"] {
                let forbidden = HeaderValue::from_static("true");
                request.headers_mut().insert(name, forbidden);
            }
        }
        let is_write = matches!(request.method().as_str(), "PUT" | "POST" | "DELETE");
        let answer = self.answer(request).await?;
        match answer.status().as_u16() {
            501 => Err(not_implemented(answer).await),
            429 if is_write => {
                sleep(THROTTLED_WRITE_PAUSE).await;
                Ok(answer)
            }
            _ => Ok(answer),
        }
    }
}

impl Client {
    async fn answer(&self, request: HttpRequest) -> Answer {
        let is_large = request.body().content_length() as u64 > LARGE;
        let patience = match is_large {
            true => self.for_large(|patience| *patience),
            false => self.patience,
        };
        let began = Instant::now();
        let answer = match timeout(patience, self.inner.execute(request)).await {
            Ok(answer) => answer?,
            Err(_) => {
                if is_large {
                    let longer = (patience * 2).min(self.patience * MOST_PATIENT);
                    self.for_large(|patience| *patience = longer);
                }
                return Err(silence(patience));
            }
        };
        if is_large && began.elapsed() < self.patience / 4 {
            self.for_large(|patience| *patience = self.patience);
        }
        let (head, body) = answer.into_parts();
        let body = HttpResponseBody::new(Flowing {
            body,
            patience: self.patience,
            silence: Box::pin(sleep(self.patience)),
        });
        Ok(HttpResponse::from_parts(head, body))
    }

    fn for_large<T>(&self, read: impl FnOnce(&mut Duration) -> T) -> T {
        let patience = self.for_large.lock();
        read(&mut patience.unwrap_or_else(PoisonError::into_inner))
    }
}

fn silence(patience: Duration) -> HttpError {
    let why = format!("no answer within {patience:?}");
    HttpError::new_boxed(HttpErrorKind::Timeout, why.into())
}

/// As `object_store` words it, so that [`crate::cloud::response`] reads one form.
async fn not_implemented(answer: HttpResponse) -> HttpError {
    let status = answer.status();
    let text = answer.into_body().bytes().await.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let why = format!("Server returned non-2xx status code: {status}: {text}");
    HttpError::new_boxed(HttpErrorKind::Unknown, why.into())
}

/// The body of an answer, which fails when nothing comes for too long.
struct Flowing {
    body: HttpResponseBody,
    patience: Duration,
    silence: Pin<Box<Sleep>>,
}

impl Body for Flowing {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let patience = self.patience;
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.silence.as_mut().reset(Instant::now() + patience);
            return Poll::Ready(frame);
        }
        let silent = self.silence.as_mut().poll(cx);
        silent.map(|()| Some(Err(self::silence(patience))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
