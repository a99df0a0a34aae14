//! Master keys in a KMS, against a local emulator of the two calls that AWS and Google each need.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use axum::Router;
use axum::http::{HeaderMap, StatusCode, Uri};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::command::tikv_pitr;
use crate::encryption::{KeyFile, assert_restores, log_for_a_while, noise};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const SECRET: &str = "kms-secret-access-key";
const ALIAS: &str = "alias/backup";
const ARN_PREFIX: &str = "arn:aws:kms:eu-west-1:111122223333:key/";

#[derive(Default)]
struct Vault {
    /// The ID of the key and the plaintext, by ciphertext.
    wrapped: Mutex<Vec<(String, String)>>,
    calls: AtomicUsize,
    is_down: AtomicBool,
    is_denied: AtomicBool,
    /// The key ring then records only the alias, as in release f2dccb1b.
    hides_arns: AtomicBool,
    /// The key that [`ALIAS`] points to.
    alias_target: Mutex<&'static str>,
}

impl Vault {
    fn answer(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        request: &Value,
    ) -> Result<Value, (StatusCode, &'static str)> {
        self.calls.fetch_add(1, Relaxed);
        if self.is_down.load(Relaxed) {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "down"));
        }
        if self.is_denied.load(Relaxed) {
            return Err((StatusCode::BAD_REQUEST, "AccessDeniedException"));
        }
        let header = |name| {
            headers
                .get(name)
                .map_or("", |value| value.to_str().unwrap())
        };
        let text = |name| request[name].as_str().unwrap().to_owned();
        if let Some((key, action)) = uri.path().split_once(':') {
            assert!(header("authorization").starts_with("Bearer"));
            return match action {
                "encrypt" => Ok(json!({"ciphertext": self.wrap(key, text("plaintext"))})),
                _ => Ok(json!({"plaintext": self.open(key, &text("ciphertext"))?})),
            };
        }
        assert!(header("authorization").contains("/eu-west-1/kms/aws4_request"));
        let key = match request["KeyId"].as_str() {
            Some(ALIAS) => (*self.alias_target.lock()).to_owned(),
            Some(key) => key.trim_start_matches(ARN_PREFIX).to_owned(),
            None => self.entry(&text("CiphertextBlob")).0,
        };
        let arn = (!self.hides_arns.load(Relaxed)).then(|| format!("{ARN_PREFIX}{key}"));
        if header("x-amz-target") == "TrentService.Decrypt" {
            return Ok(
                json!({"KeyId": arn, "Plaintext": self.open(&key, &text("CiphertextBlob"))?}),
            );
        }
        let plaintext = BASE64_STANDARD.encode(noise(self.calls.load(Relaxed) as u64, 32));
        Ok(
            json!({"KeyId": arn, "Plaintext": plaintext, "CiphertextBlob": self.wrap(&key, plaintext.clone())}),
        )
    }

    fn wrap(&self, key: &str, plaintext: String) -> String {
        let mut wrapped = self.wrapped.lock();
        wrapped.push((key.to_owned(), plaintext));
        BASE64_STANDARD.encode([wrapped.len() as u8 - 1])
    }

    fn entry(&self, ciphertext: &str) -> (String, String) {
        self.wrapped.lock()[usize::from(BASE64_STANDARD.decode(ciphertext).unwrap()[0])].clone()
    }

    fn open(&self, key: &str, ciphertext: &str) -> Result<String, (StatusCode, &'static str)> {
        let (owner, plaintext) = self.entry(ciphertext);
        if owner == key {
            Ok(plaintext)
        } else {
            Err((StatusCode::BAD_REQUEST, "IncorrectKeyException"))
        }
    }
}

pub struct Emulator {
    vault: Arc<Vault>,
    endpoint: String,
    dir: tempfile::TempDir,
    _runtime: Runtime,
}

impl Emulator {
    pub fn start() -> Self {
        let (runtime, vault) = (Runtime::new().unwrap(), Arc::<Vault>::default());
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .unwrap();
        let (endpoint, served) = (
            format!("http://{}", listener.local_addr().unwrap()),
            vault.clone(),
        );
        let answer = async move |uri: Uri, headers: HeaderMap, body: String| {
            served
                .answer(&uri, &headers, &serde_json::from_str(&body).unwrap())
                .map(axum::Json)
                .map_err(|(status, code)| (status, axum::Json(json!({"__type": code}))))
        };
        runtime.spawn(async { axum::serve(listener, Router::new().fallback(answer)).await });
        Emulator {
            vault,
            endpoint,
            dir: tempfile::tempdir().unwrap(),
            _runtime: runtime,
        }
    }

    pub fn aws(&self, key: &str) -> String {
        format!(
            "aws-kms:///{key}?REGION=eu-west-1&ENDPOINT={}&AWS_ACCESS_KEY_ID=id&AWS_SECRET_ACCESS_KEY={SECRET}",
            self.endpoint
        )
    }

    pub fn google(&self, key: &str) -> String {
        let file = self.dir.path().join("account.json");
        let account = json!({"type": "service_account", "disable_oauth": true, "client_email": "", "private_key_id": "", "private_key": ""});
        std::fs::write(&file, account.to_string()).unwrap();
        format!(
            "gcp-kms:///projects/p/locations/l/keyRings/r/cryptoKeys/{key}?CREDENTIALS={}&ENDPOINT={}",
            file.display(),
            self.endpoint
        )
    }
}

fn protects_and_rotates(url_of: fn(&Emulator, &str) -> String) {
    let (kms, cluster, archive) = (Emulator::start(), Cluster::start(), Storage::new());
    let (key, url) = (url_of(&kms, "right"), archive.url());
    Client::of(&cluster).put(b"older", b"1");
    let at = log_for_a_while(&cluster, &archive, &["--master-key", &key]);
    let calls = kms.vault.calls.load(Relaxed);
    assert_restores(&cluster, &url, at, &["--master-key", &key]);
    assert!(
        (1..=2).contains(&(kms.vault.calls.load(Relaxed) - calls)),
        "a key is requested once, not for each object"
    );

    let verify = |key: &str| tikv_pitr(&["verify", "data", "-s", &url, "--master-key", key]);
    let refused = verify(&url_of(&kms, "wrong"));
    assert!(
        refused.stderr.contains("PITR1011") && refused.stderr.contains("IncorrectKeyException"),
        "{}",
        refused.stderr
    );
    kms.vault.is_down.store(true, Relaxed);
    let unavailable = verify(&key);
    unavailable.fails_with(75, &["KMS"]);
    kms.vault.is_down.store(false, Relaxed);

    let file = KeyFile::new(1);
    let added = tikv_pitr(&[
        "key",
        "add",
        "-s",
        &url,
        "--master-key",
        &key,
        "--new-key",
        &file.url(),
    ]);
    assert_eq!(added.code, 0, "{}", added.stderr);
    assert!(
        [refused.stderr, unavailable.stderr, added.stdout]
            .iter()
            .all(|text| !text.contains(SECRET))
    );
    drop(kms);
    assert_restores(&cluster, &url, at, &["--master-key", &file.url()]);
}

#[test]
fn a_key_of_aws_protects_an_archive_and_a_file_can_replace_it() {
    protects_and_rotates(Emulator::aws);
}

#[test]
fn a_key_of_google_protects_an_archive_and_a_file_can_replace_it() {
    protects_and_rotates(Emulator::google);
}

#[test]
fn an_alias_opens_the_archive_after_it_has_moved_and_its_new_key_can_replace_the_old_one() {
    let (kms, cluster, archive) = (Emulator::start(), Cluster::start(), Storage::new());
    let (alias, url) = (kms.aws(ALIAS), archive.url());
    let name = |key| format!("aws-kms:///{ARN_PREFIX}{key}?REGION=eu-west-1");
    let key = |args: &[&str]| {
        tikv_pitr(
            &[
                &["key"],
                args,
                &["-s", &url, "--master-key", &alias, "--json"],
            ]
            .concat(),
        )
        .json()["master_keys"]
            .clone()
    };
    *kms.vault.alias_target.lock() = "old";
    let at = log_for_a_while(&cluster, &archive, &["--master-key", &alias]);

    *kms.vault.alias_target.lock() = "new";
    assert_restores(&cluster, &url, at, &["--master-key", &alias]);
    assert_eq!(key(&["list"]), json!([name("old")]));
    tikv_pitr(&[
        "key",
        "list",
        "-s",
        &url,
        "--master-key",
        &kms.aws("alias/other"),
    ])
    .fails_with(2, &[&name("old")]);

    assert_eq!(
        key(&["add", "--new-key", &alias]),
        json!([name("old"), name("new")])
    );
    assert_eq!(
        key(&["remove", "--log-stopped", "--old-key", &kms.aws("old")]),
        json!([name("new")])
    );
    assert_restores(&cluster, &url, at, &["--master-key", &kms.aws("new")]);
}

#[test]
fn serve_waits_while_the_kms_denies_access_and_refuses_a_wrong_key() {
    let (kms, cluster, archive) = (Emulator::start(), Cluster::start(), Storage::new());
    let url = archive.url();
    cluster
        .log_start_with(&url, &["--master-key", &kms.aws("right")])
        .json();
    let serve =
        |key| Sidecar::start_with_args(&cluster, "", &["-s", &url, "--master-key", &kms.aws(key)]);
    kms.vault.is_denied.store(true, Relaxed);
    let waiting = serve("right");
    waiting.wait_status("the start of the log: ");
    let denied = "AccessDeniedException";
    wait_until(denied, || waiting.said().contains(denied));
    kms.vault.is_denied.store(false, Relaxed);
    wait_until("it is healthy", || {
        waiting.page("/healthz").contains("200 OK")
    });
    waiting.stop();
    let (code, log) = serve("wrong").wait_at_most(std::time::Duration::from_secs(120));
    assert!(code == 2 && log.contains("IncorrectKeyException"), "{log}");
}

#[test]
fn a_ring_without_the_arn_is_opened_after_the_alias_has_moved_and_serve_records_it() {
    let (kms, cluster, archive) = (Emulator::start(), Cluster::start(), Storage::new());
    let (alias, url) = (kms.aws(ALIAS), archive.url());
    *kms.vault.alias_target.lock() = "old";
    kms.vault.hides_arns.store(true, Relaxed);
    cluster
        .log_start_with(&url, &["--master-key", &alias])
        .json();
    kms.vault.hides_arns.store(false, Relaxed);
    *kms.vault.alias_target.lock() = "new";
    let names = || {
        tikv_pitr(&["key", "list", "-s", &url, "--master-key", &alias, "--json"]).json()["master_keys"].to_string()
    };
    assert!(names().contains(ALIAS));
    let _sidecar = Sidecar::start(&cluster);
    wait_until("the ARN is recorded", || names().contains(":key/old"));
}
