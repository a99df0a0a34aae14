//! Whose credentials requests go out with: those that the clouds' own tools would find, renewed while they are needed,
//! and never silently those of somebody else. Every service here is on this machine; those of the machine itself are
//! never asked.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use pitr_storage::cloud::{AwsIdentity, AzureIdentity, CloudAccess, GoogleIdentity, Token};
use pitr_storage::{Location, SharedStorage, StorageError, StorageErrorKind};

use crate::clouds::scripted::Scripted;
use crate::clouds::{Asked, CloudServer, Dialect, impatient, s3};

/// What a process finds in these variables.
fn access(variables: &[(&str, &str)]) -> CloudAccess {
    let variables: BTreeMap<_, _> = variables.iter().copied().collect();
    let read = |name: &str| variables.get(name).map(|value| (*value).to_owned());
    let mut access = CloudAccess::from_variables(&read);
    access.limits.max_retries = impatient().limits.max_retries;
    access.limits.retry_timeout = impatient().limits.retry_timeout;
    access
}

fn open(url: &str, variables: &[(&str, &str)]) -> Result<SharedStorage, StorageError> {
    access(variables).open(&Location::parse(url).unwrap())
}

fn refusal(url: &str, variables: &[(&str, &str)]) -> String {
    let error = open(url, variables).err().unwrap();
    assert_eq!(error.kind, StorageErrorKind::InvalidConfig, "{error}");
    error.detail
}

/// The keys of the storage that tests use, as a role's.
fn role_keys() -> Response {
    format!(
        "<AssumeRoleResponse><Credentials><AccessKeyId>{}</AccessKeyId><SecretAccessKey>{}</SecretAccessKey>\
         <SessionToken>lent</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration></Credentials>\
         </AssumeRoleResponse>",
        s3::KEY_ID,
        s3::SECRET
    )
    .into_response()
}

fn form(asked: &Asked) -> BTreeMap<String, String> {
    url::form_urlencoded::parse(&asked.body)
        .into_owned()
        .collect()
}

const ARN: &str = "arn:aws:iam::123456789012:role/backup";

#[tokio::test]
async fn a_pod_with_a_web_identity_takes_its_role_and_not_that_of_the_machine() {
    let server = CloudServer::start(Dialect::S3).await;
    let sts = Scripted::start(|_| role_keys()).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "first\n").unwrap();
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.to_str().unwrap()),
        ("AWS_ROLE_ARN", ARN),
        ("AWS_ROLE_SESSION_NAME", "pod-1"),
        ("AWS_ENDPOINT_URL_STS", &sts.endpoint),
    ];
    let url = format!("s3://bucket/p?endpoint={}", server.endpoint);
    let storage = open(&url, &variables).unwrap();
    storage.put("a", "x".into()).await.unwrap();
    storage.get("a").await.unwrap();
    assert_eq!(server.seen()[0].header("x-amz-security-token"), "lent");
    let asked = sts.seen();
    assert_eq!(asked.len(), 1, "once for many requests");
    let form = form(&asked[0]);
    assert_eq!(form["Action"], "AssumeRoleWithWebIdentity");
    assert_eq!(form["WebIdentityToken"], "first");
    assert_eq!(
        (&*form["RoleArn"], &*form["RoleSessionName"]),
        (ARN, "pod-1")
    );
}

#[tokio::test]
async fn a_container_asks_its_agent_with_the_token_that_is_in_the_file_now() {
    let server = CloudServer::start(Dialect::S3).await;
    let agent = Scripted::start(|asked| match asked.header("authorization") {
        "second" => format!(
            "{{\"AccessKeyId\": \"{}\", \"SecretAccessKey\": \"{}\", \"Token\": \"lent\", \
             \"Expiration\": \"2099-01-01T00:00:00Z\"}}",
            s3::KEY_ID,
            s3::SECRET
        )
        .into_response(),
        sent => (StatusCode::FORBIDDEN, format!("not {sent}")).into_response(),
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "canary42-first").unwrap();
    let agent_url = format!("{}/v1/credentials", agent.endpoint);
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent_url),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            file.to_str().unwrap(),
        ),
    ];
    let url = format!("s3://bucket/p?endpoint={}", server.endpoint);
    let storage = open(&url, &variables).unwrap();
    let error = storage.put("a", "x".into()).await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::PermissionDenied, "{error}");
    let text = error.to_string();
    assert!(
        text.contains(&agent_url) && !text.contains("canary42"),
        "{text}"
    );
    std::fs::write(&file, "second").unwrap();
    storage.put("a", "x".into()).await.unwrap();
    assert_eq!(server.keys(), ["p/a"]);
}

/// As BR's URLs ask for it: the keys of the URL are good for nothing but the role.
#[tokio::test]
async fn a_role_of_the_url_is_assumed_with_the_keys_beside_it_and_its_external_id() {
    let server = CloudServer::start(Dialect::S3).await;
    let sts = Scripted::start(|_| role_keys()).await;
    let url = format!(
        "s3://bucket/p?endpoint={}&access-key=base&secret-access-key=canary42&role-arn={ARN}&external-id=ours",
        server.endpoint
    );
    let variables = [("AWS_ENDPOINT_URL_STS", &*sts.endpoint)];
    let storage = open(&url, &variables).unwrap();
    storage.put("a", "x".into()).await.unwrap();
    let asked = &sts.seen()[0];
    let form = form(asked);
    assert_eq!(form["Action"], "AssumeRole");
    assert_eq!((&*form["RoleArn"], &*form["ExternalId"]), (ARN, "ours"));
    let signed = asked.header("authorization");
    assert!(signed.contains("Credential=base/") && signed.contains("/us-east-1/sts/"));

    let place = Location::parse(&url).unwrap();
    let task = place.to_backend().unwrap();
    let read = Location::from_backend(&task).unwrap();
    access(&variables)
        .open(&read)
        .unwrap()
        .get("a")
        .await
        .unwrap();
}

#[tokio::test]
async fn a_role_that_is_refused_is_named_and_a_service_that_is_away_is_asked_again() {
    let server = CloudServer::start(Dialect::S3).await;
    let sts = Scripted::start(|_| {
        let no = "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>";
        (StatusCode::FORBIDDEN, no).into_response()
    })
    .await;
    let url = format!("{}&role-arn={ARN}", server.url("p", ""));
    let storage = open(&url, &[("AWS_ENDPOINT_URL_STS", &sts.endpoint)]).unwrap();
    let error = storage.get("a").await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::PermissionDenied, "{error}");
    assert!(error.detail.contains(ARN), "{error}");
    assert_eq!(sts.seen().len(), 1);

    let away = Scripted::start(|_| StatusCode::SERVICE_UNAVAILABLE.into_response()).await;
    let storage = open(&url, &[("AWS_ENDPOINT_URL_STS", &away.endpoint)]).unwrap();
    let error = storage.get("a").await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::Transient, "{error}");
    assert!(away.seen().len() > 1);
}

#[tokio::test]
async fn an_application_of_azure_proves_itself_with_a_secret_or_a_token() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "federated").unwrap();
    let authority = Scripted::start(|_| {
        "{\"access_token\": \"lent\", \"expires_in\": 3600, \"token_type\": \"Bearer\"}"
            .into_response()
    })
    .await;
    let storage = Scripted::start(|_| StatusCode::CREATED.into_response()).await;
    let url = format!(
        "azure://bucket/p?endpoint={}&account-name=a",
        storage.endpoint
    );
    let host = format!("{}/", authority.endpoint);
    for (proof, value, field, sent) in [
        ("AZURE_CLIENT_SECRET", "secret", "client_secret", "secret"),
        (
            "AZURE_FEDERATED_TOKEN_FILE",
            file.to_str().unwrap(),
            "client_assertion",
            "federated",
        ),
    ] {
        let variables = [
            ("AZURE_CLIENT_ID", "app"),
            ("AZURE_TENANT_ID", "tenant"),
            ("AZURE_AUTHORITY_HOST", &*host),
            (proof, value),
        ];
        // The answer to the write does not matter.
        let _ = open(&url, &variables).unwrap().put("a", "x".into()).await;
        let asked = &authority.seen()[0];
        assert_eq!(asked.path, "/tenant/oauth2/v2.0/token");
        let form = form(asked);
        assert_eq!((&*form["client_id"], &*form[field]), ("app", sent));
        assert_eq!(storage.seen()[0].header("authorization"), "Bearer lent");
    }
}

#[tokio::test]
async fn a_login_of_google_is_exchanged_for_tokens() {
    let tokens =
        Scripted::start(|_| "{\"access_token\": \"lent\", \"expires_in\": 3600}".into_response())
            .await;
    let storage = Scripted::start(|_| "x".into_response()).await;
    let login = format!(
        "{{\"type\": \"authorized_user\", \"client_id\": \"c\", \"client_secret\": \"s\", \
         \"refresh_token\": \"r\", \"token_uri\": \"{}\"}}",
        tokens.endpoint
    );
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("application_default_credentials.json");
    std::fs::write(&file, login).unwrap();
    let (file, folder) = (file.to_str().unwrap(), dir.path().to_str().unwrap());
    let url = format!("gcs://bucket/p?endpoint={}", storage.endpoint);
    for (url, variables) in [
        (url.clone(), vec![("GOOGLE_APPLICATION_CREDENTIALS", file)]),
        (url.clone(), vec![("CLOUDSDK_CONFIG", folder)]),
        (format!("{url}&credentials-file={file}"), vec![]),
    ] {
        let _ = open(&url, &variables).unwrap().put("a", "x".into()).await;
        assert_eq!(form(&tokens.seen()[0])["refresh_token"], "r");
        assert_eq!(storage.seen()[0].header("authorization"), "Bearer lent");
    }
}

#[test]
fn credentials_of_google_that_cannot_be_used_are_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("key.json");
    let path = file.to_str().unwrap();
    let variables = [("GOOGLE_APPLICATION_CREDENTIALS", path)];
    assert!(refusal("gcs://bucket", &variables).contains(path));
    for kind in ["external_account", "impersonated_service_account"] {
        std::fs::write(&file, format!("{{\"type\": \"{kind}\"}}")).unwrap();
        let why = refusal("gcs://bucket", &variables);
        assert!(why.contains(kind) && why.contains("not supported"), "{why}");
    }
}

#[test]
fn a_set_of_variables_that_is_incomplete_is_an_error_that_names_what_is_missing() {
    for (set, missing) in [
        (vec!["AWS_ACCESS_KEY_ID"], "AWS_SECRET_ACCESS_KEY"),
        (vec!["AWS_SECRET_ACCESS_KEY"], "AWS_ACCESS_KEY_ID"),
        (vec!["AWS_SESSION_TOKEN"], "AWS_ACCESS_KEY_ID"),
        (vec!["AWS_ROLE_ARN"], "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (vec!["AWS_WEB_IDENTITY_TOKEN_FILE"], "AWS_ROLE_ARN"),
        (
            vec!["AWS_CONTAINER_AUTHORIZATION_TOKEN"],
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        ),
        (vec!["AWS_PROFILE"], "AWS_SHARED_CREDENTIALS_FILE"),
        (
            vec!["AZURE_CLIENT_SECRET"],
            "AZURE_CLIENT_ID and AZURE_TENANT_ID",
        ),
        (
            vec!["AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_ID"],
            "AZURE_TENANT_ID",
        ),
        (
            vec!["AZURE_CLIENT_ID", "AZURE_TENANT_ID"],
            "AZURE_CLIENT_SECRET or AZURE_FEDERATED_TOKEN_FILE",
        ),
    ] {
        let url = match set[0].starts_with("AZURE") {
            true => "azure://bucket?account-name=a",
            false => "s3://bucket",
        };
        let variables: Vec<_> = set.iter().map(|name| (*name, "canary42")).collect();
        let why = refusal(url, &variables);
        assert!(why.contains(missing) && why.contains(set[0]), "{why}");
        assert!(!why.contains("canary42"), "{why}");
        // A storage with credentials of its own does not care.
        let own = match url.starts_with("s3") {
            true => "s3://bucket?access-key=a&secret-access-key=b",
            false => "azure://bucket?account-name=a&account-key=c2VjcmV0",
        };
        open(own, &variables).unwrap();
    }
}

#[test]
fn tokens_go_to_the_agents_of_containers_only() {
    let identity = |variables: &[(&str, &str)]| access(variables).aws;
    let relative = (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "/v2/credentials/1",
    );
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "t");
    match identity(&[relative, token]) {
        AwsIdentity::Container {
            url,
            token: Some(Token::Text(token)),
        } => assert_eq!(
            (&*url, token.reveal()),
            ("http://169.254.170.2/v2/credentials/1", "t")
        ),
        other => panic!("{other:?}"),
    }
    for (url, allowed) in [
        ("http://169.254.170.23/v1/credentials", true),
        ("http://[fd00:ec2::23]/v1/credentials", true),
        ("http://localhost:1/", true),
        ("https://agent.example/", true),
        ("http://agent.example/", false),
        ("ftp://localhost/", false),
    ] {
        let found = identity(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", url)]);
        let is_container = matches!(found, AwsIdentity::Container { .. });
        assert_eq!(is_container, allowed, "{url}: {found:?}");
    }
}

/// Only who has nothing of his own is the machine; nothing is asked here.
#[test]
fn the_machine_is_asked_only_by_processes_without_an_identity() {
    let nobody = access(&[]);
    assert!(matches!(nobody.aws, AwsIdentity::Machine));
    assert!(matches!(nobody.google, GoogleIdentity::Machine));
    match access(&[("AZURE_CLIENT_ID", "one-of-several")]).azure {
        AzureIdentity::Machine { client_id, .. } => {
            assert_eq!(client_id.as_deref(), Some("one-of-several"));
        }
        other => panic!("{other:?}"),
    }
    let why = refusal("s3://bucket", &[("AWS_EC2_METADATA_DISABLED", "true")]);
    assert!(why.contains("there are no credentials"), "{why}");
}
