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
use crate::system::{Client, Cluster, Storage};

const SECRET: &str = "kms-secret-access-key";

#[derive(Default)]
struct Vault {
    /// The ID of the key and the plaintext, by ciphertext.
    wrapped: Mutex<Vec<(String, String)>>,
    calls: AtomicUsize,
    is_down: AtomicBool,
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
        if header("x-amz-target") == "TrentService.Decrypt" {
            return Ok(json!({"Plaintext": self.open(&text("KeyId"), &text("CiphertextBlob"))?}));
        }
        let plaintext = BASE64_STANDARD.encode(noise(self.calls.load(Relaxed) as u64, 32));
        Ok(
            json!({"Plaintext": plaintext, "CiphertextBlob": self.wrap(&text("KeyId"), plaintext.clone())}),
        )
    }

    fn wrap(&self, key: &str, plaintext: String) -> String {
        let mut wrapped = self.wrapped.lock();
        wrapped.push((key.to_owned(), plaintext));
        BASE64_STANDARD.encode([wrapped.len() as u8 - 1])
    }

    fn open(&self, key: &str, ciphertext: &str) -> Result<String, (StatusCode, &'static str)> {
        let (owner, plaintext) = self.wrapped.lock()
            [usize::from(BASE64_STANDARD.decode(ciphertext).unwrap()[0])]
        .clone();
        if owner == key {
            Ok(plaintext)
        } else {
            Err((StatusCode::BAD_REQUEST, "IncorrectKeyException"))
        }
    }
}

struct Emulator {
    vault: Arc<Vault>,
    endpoint: String,
    dir: tempfile::TempDir,
    _runtime: Runtime,
}

impl Emulator {
    fn start() -> Self {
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
        };
        runtime.spawn(async { axum::serve(listener, Router::new().fallback(answer)).await });
        Emulator {
            vault,
            endpoint,
            dir: tempfile::tempdir().unwrap(),
            _runtime: runtime,
        }
    }

    fn aws(&self, key: &str) -> String {
        format!(
            "aws-kms:///{key}?REGION=eu-west-1&ENDPOINT={}&AWS_ACCESS_KEY_ID=id&AWS_SECRET_ACCESS_KEY={SECRET}",
            self.endpoint
        )
    }

    fn google(&self, key: &str) -> String {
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
