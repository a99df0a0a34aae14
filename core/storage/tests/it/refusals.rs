//! Refusals that their status does not explain: a HEAD without words, keys that have ended, another region.

use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use pitr_storage::cloud::Secret;
use pitr_storage::{Location, SharedStorage, StorageErrorKind};

use crate::clouds::scripted::Scripted;
use crate::clouds::{Asked, impatient};

fn word(status: u16, code: &str) -> Response {
    let status = StatusCode::from_u16(status).unwrap();
    (status, format!("<Error><Code>{code}</Code></Error>")).into_response()
}

/// As HTTP wants it, and clients that look for a reason do not.
fn without_words(asked: &Asked, answer: Response) -> Response {
    match asked.method {
        Method::HEAD => answer.status().into_response(),
        _ => answer,
    }
}

fn open(server: &Scripted, more: &str) -> SharedStorage {
    let url = format!("s3://bucket/p?endpoint={}{more}", server.endpoint);
    impatient().open(&Location::parse(&url).unwrap()).unwrap()
}

const KEYS: &str = "&access-key=a&secret-access-key=canary42&session-token=toktoktok";

#[tokio::test]
async fn keys_that_have_ended_are_named_as_that_by_every_call_and_are_not_tried_again() {
    for (status, code) in [
        (400, "ExpiredToken"),
        (400, "ExpiredTokenException"),
        (403, "RequestExpired"),
    ] {
        let server = Scripted::start(move |a| without_words(a, word(status, code))).await;
        let storage = open(&server, KEYS);
        for error in [
            storage.head("a").await.unwrap_err(),
            storage.get("a").await.unwrap_err(),
            storage.put("a", "x".into()).await.unwrap_err(),
            storage.list("").await.unwrap_err(),
        ] {
            assert_eq!(error.kind, StorageErrorKind::PermissionDenied, "{error}");
            let text = error.to_string();
            assert!(
                text.contains("have expired") && text.contains("`log start`"),
                "{text}"
            );
            assert!(text.contains(code) && !text.contains("toktoktok"), "{text}");
        }
    }
}

/// Whoever gave the keys has to give new ones.
#[tokio::test]
async fn keys_of_the_environment_that_have_ended_are_not_said_to_be_the_urls() {
    let server = Scripted::start(|a| without_words(a, word(400, "ExpiredToken"))).await;
    let secret = |text: &str| Some(Secret::new(text.to_owned()));
    let url = format!("s3://bucket/p?endpoint={}", server.endpoint);
    let mut options = impatient();
    options.s3_access_key = secret("a");
    options.s3_secret_access_key = secret("canary42");
    let storage = options.open(&Location::parse(&url).unwrap()).unwrap();
    let text = storage.head("a").await.unwrap_err().to_string();
    assert!(text.contains("credentials of this process"), "{text}");
}

#[tokio::test]
async fn a_bucket_in_another_region_is_told_with_its_region() {
    let malformed = |_: &Asked| {
        let body =
            "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>";
        (StatusCode::BAD_REQUEST, body).into_response()
    };
    let moved = |_: &Asked| {
        let region = [("x-amz-bucket-region", "eu-west-1")];
        (StatusCode::MOVED_PERMANENTLY, region, "").into_response()
    };
    for server in [
        Scripted::start(move |a| without_words(a, malformed(a))).await,
        Scripted::start(moved).await,
    ] {
        let storage = open(&server, KEYS);
        for error in [
            storage.head("a").await.unwrap_err(),
            storage.put("a", "x".into()).await.unwrap_err(),
        ] {
            assert_eq!(error.kind, StorageErrorKind::InvalidConfig, "{error}");
            assert!(error.detail.contains("give region=eu-west-1"), "{error}");
        }
    }
}

/// What may go away by itself stays what it is, and what a GET does not refuse too.
#[tokio::test]
async fn a_head_that_is_refused_alone_is_told_as_it_was_answered() {
    let server = Scripted::start(|asked| match asked.method {
        Method::HEAD => StatusCode::BAD_REQUEST.into_response(),
        _ => "x".into_response(),
    })
    .await;
    let error = open(&server, KEYS).head("a").await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::Transient, "{error}");
    let asked = server.seen();
    assert_eq!(asked[1].header("range"), "bytes=0-0");
}

#[tokio::test]
async fn a_shared_access_signature_that_has_ended_is_told_with_its_end() {
    let server = Scripted::start(|a| {
        let word = [("x-ms-error-code", "AuthenticationFailed")];
        without_words(a, (StatusCode::FORBIDDEN, word, "no").into_response())
    })
    .await;
    let url = |end: &str| {
        format!(
            "azure://bucket/p?endpoint={}&account-name=a&sas-token=sv%3D1%26se%3D{end}%26sig%3Dcanary42",
            server.endpoint
        )
    };
    let open = |end| {
        impatient()
            .open(&Location::parse(&url(end)).unwrap())
            .unwrap()
    };
    let error = open("2020-01-02").head("a").await.unwrap_err().to_string();
    assert!(
        error.contains("have expired") && error.contains("2020-01-02T"),
        "{error}"
    );
    let error = open("2099-01-02").head("a").await.unwrap_err().to_string();
    assert!(!error.contains("have expired"), "{error}");
}

#[tokio::test]
async fn the_region_of_a_task_is_the_urls_the_environments_or_the_one_that_the_server_tells() {
    let server = Scripted::start(|_| {
        let region = [("x-amz-bucket-region", "eu-west-1")];
        (StatusCode::FORBIDDEN, region, "").into_response()
    })
    .await;
    let silent = Scripted::start(|_| StatusCode::OK.into_response()).await;
    let settle = async |server: &Scripted, more: &str, region: Option<&str>| {
        let url = format!("s3://bucket/p?endpoint={}{more}", server.endpoint);
        let mut access = impatient();
        access.s3_region = region.map(str::to_owned);
        let Location::Cloud(mut place) = Location::parse(&url).unwrap() else {
            panic!("{url}")
        };
        place.settle_region(&access).await;
        let backend = Location::Cloud(place).to_backend().unwrap().backend;
        match backend.unwrap() {
            pitr_proto::backup::storage_backend::Backend::S3(s3) => s3.region,
            other => panic!("{other:?}"),
        }
    };
    let given = "&region=us-west-2";
    assert_eq!(settle(&server, given, Some("x")).await, "us-west-2");
    assert_eq!(settle(&server, "", Some("eu-north-1")).await, "eu-north-1");
    assert_eq!(server.seen().len(), 0);
    assert_eq!(settle(&server, "", None).await, "eu-west-1");
    let asked = &server.seen()[0];
    assert_eq!((&asked.method, &*asked.path), (&Method::HEAD, "/bucket"));
    assert_eq!(settle(&silent, "", None).await, "us-east-1");
}
