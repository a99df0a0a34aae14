//! Gives `reqsign` our variables, files, HTTP client and cryptography.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use aws_lc_rs::{digest, hmac};
use bytes::Bytes;
use hyper::{Request, Response};
use object_store::client::HttpClient;
use pitr_storage::cloud::Variables;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, Result, StaticEnv,
};

/// What a provider sees of this machine.
#[derive(Clone, Default)]
pub(super) struct Host {
    pub(super) variables: HashMap<String, String>,
    /// Files that were read before. Providers get this content, so that they use what was examined.
    pub(super) files: HashMap<PathBuf, String>,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

impl Host {
    pub(super) fn new(variables: &Variables) -> Self {
        let variables = variables
            .iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self {
            variables: variables.collect(),
            files: HashMap::new(),
        }
    }

    pub(super) fn context(&self) -> Context {
        let environment = StaticEnv {
            home_dir: self.variables.get("HOME").map(PathBuf::from),
            envs: self.variables.clone(),
        };
        Context::new()
            .with_env(environment)
            .with_file_read(self.clone())
            .with_command_execute(self.clone())
            .with_crypto(AwsLc)
    }
}

pub(super) fn read_text(file: &Path) -> std::io::Result<String> {
    pitr_env::secret_file::read(file).and_then(pitr_format::text::decode)
}

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let known = self.files.get(Path::new(path)).cloned();
        let text = known.map_or_else(|| read_text(Path::new(path)), Ok);
        text.map(String::into_bytes)
            .map_err(|error| Error::config_invalid(format!("cannot read {path}: {error}")))
    }
}

impl CommandExecute for Host {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        args: &'a [&'a str],
    ) -> Result<CommandOutput> {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await;
        let output = output
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| Error::config_invalid(format!("cannot run {program}: {error}")))?;
        Ok(CommandOutput {
            status: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: output.stderr,
        })
    }
}

#[derive(Debug)]
pub(super) struct Http {
    pub(super) client: HttpClient,
    pub(super) sts_endpoint: Option<String>,
}

impl Http {
    /// For the role of a profile, `reqsign` ignores `AWS_ENDPOINT_URL_STS`. The signed `Host` header stays as it is.
    fn redirect_to_sts(&self, request: &mut Request<Bytes>) -> Result<()> {
        let uri = request.uri();
        let Some(endpoint) = &self.sts_endpoint else {
            return Ok(());
        };
        if uri.to_string().starts_with(endpoint)
            || !uri.host().is_some_and(|host| host.starts_with("sts."))
        {
            return Ok(());
        }
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let redirected = format!("{}{path}", endpoint.trim_end_matches('/')).parse();
        *request.uri_mut() =
            redirected.map_err(|_| Error::config_invalid("AWS_ENDPOINT_URL_STS is not a URL"))?;
        Ok(())
    }
}

impl HttpSend for Http {
    async fn http_send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>> {
        self.redirect_to_sts(&mut request)?;
        let failed = |error| Error::unexpected(pitr_failure::chain(&error)).set_retryable(true);
        let response = self
            .client
            .execute(request.map(Into::into))
            .await
            .map_err(failed)?;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(
            head,
            body.bytes().await.map_err(failed)?,
        ))
    }
}

/// `reqsign`'s own backend would add a second cryptography library.
#[derive(Debug)]
struct AwsLc;

fn to_array<const N: usize>(bytes: impl AsRef<[u8]>) -> Result<[u8; N]> {
    let array = bytes.as_ref().try_into();
    array.map_err(|_| Error::unexpected("a digest has the wrong length"))
}

impl CryptoProvider for AwsLc {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        to_array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        to_array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        to_array(hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key),
            input,
        ))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        to_array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }
}
