//! Whose credentials requests go out with: those that the clouds' own tools would find, renewed while they are needed,
//! and never silently those of somebody else. Every service here is on this machine; those of the machine itself are
//! never asked.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use object_store::StaticCredentialProvider;
use object_store::aws::AwsCredential;
use pitr_storage::cloud::CloudAccess;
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
        "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{}</AccessKeyId><SecretAccessKey>{}</SecretAccessKey>\
         <SessionToken>lent</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration></Credentials>\
         </AssumeRoleWithWebIdentityResult></Response>",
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
    for (name, value) in [
        ("WebIdentityToken", "first"),
        ("RoleArn", ARN),
        ("RoleSessionName", "pod-1"),
    ] {
        assert_eq!(asked[0].query(name).as_deref(), Some(value));
    }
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

#[test]
fn credentials_of_google_that_cannot_be_used_are_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("key.json");
    let path = file.to_str().unwrap();
    let variables = [("GOOGLE_APPLICATION_CREDENTIALS", path)];
    assert!(refusal("gcs://bucket", &variables).contains(path));
    std::fs::write(&file, r#"{"type": "authorized_user"}"#).unwrap();
    assert!(refusal("gcs://bucket", &variables).contains("supports only"));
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

/// Opening a storage sends nothing.
#[test]
fn tokens_go_to_the_agents_of_containers_only() {
    for (url, allowed) in [
        ("http://169.254.170.23/v1/credentials", true),
        ("http://[fd00:ec2::23]/v1/credentials", true),
        ("http://localhost:1/", true),
        ("https://agent.example/", true),
        ("http://agent.example/", false),
        ("ftp://localhost/", false),
    ] {
        let variables = [
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token"),
        ];
        assert_eq!(open("s3://bucket", &variables).is_ok(), allowed, "{url}");
    }
}

#[test]
fn the_machine_is_not_asked_if_that_is_disabled_or_a_profile_is_named() {
    let why = refusal("s3://bucket", &[("AWS_EC2_METADATA_DISABLED", "true")]);
    assert!(why.contains("there are no credentials"), "{why}");
    let why = refusal("s3://bucket", &[("AWS_PROFILE", "backup")]);
    assert!(why.contains("does not read AWS profiles"), "{why}");
}

#[tokio::test]
async fn the_provider_of_an_embedder_replaces_the_environment() {
    let server = CloudServer::start(Dialect::S3).await;
    let mut access = access(&[
        ("AWS_ACCESS_KEY_ID", "other"),
        ("AWS_SECRET_ACCESS_KEY", "other"),
    ]);
    access.providers.aws = Some(Arc::new(StaticCredentialProvider::new(AwsCredential {
        key_id: s3::KEY_ID.to_owned(),
        secret_key: s3::SECRET.to_owned(),
        token: None,
    })));
    let place = Location::parse(&format!("s3://bucket/p?endpoint={}", server.endpoint)).unwrap();
    access
        .open(&place)
        .unwrap()
        .put("a", "x".into())
        .await
        .unwrap();
}

#[tokio::test]
async fn revoked_keys_of_a_task_give_way_to_those_of_the_process_but_those_of_a_url_do_not() {
    let server = CloudServer::start(Dialect::S3).await;
    let working = Location::parse(&server.url("p", "")).unwrap();
    let revoked = Location::parse(&server.url("p", "").replace("top+secret", "revoked")).unwrap();
    let task = revoked.to_backend().unwrap();
    let nothing = access(&[("AWS_EC2_METADATA_DISABLED", "true")]);
    let in_url = nothing.clone().with_credentials_of(Some(&working));
    let in_environment = access(&[
        ("AWS_ACCESS_KEY_ID", s3::KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", s3::SECRET),
    ]);
    for access in [in_url, in_environment] {
        let storage = access.open_storage_of_task(&task).unwrap();
        storage.put("a", "x".into()).await.unwrap();
        server.requests();
        storage.get("a").await.unwrap();
        assert_eq!(server.requests(), 1);

        assert!(access.with_working_keys(task.clone()).await == working.to_backend().unwrap());
        assert!(access.open(&revoked).unwrap().get("a").await.is_err());
    }

    let error = nothing
        .open_storage_of_task(&task)
        .unwrap()
        .get("a")
        .await
        .unwrap_err();
    assert!(
        error.detail.starts_with("SignatureDoesNotMatch") && !error.detail.contains('<'),
        "{error}"
    );
}
