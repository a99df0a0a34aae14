//! Selects the credentials of an AWS profile.

use std::collections::BTreeMap;
use std::path::PathBuf;

use futures::FutureExt;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;
use pitr_storage::cloud::{AwsProfile, Variables};
use reqsign_aws_v4::{
    DefaultCredentialProvider, ProcessCredentialProvider, SSOCredentialProvider, SharedConfig,
};

use super::Login;
use super::context::{Host, read_text};

/// The name of a profile, and its two files.
type Place = (String, Vec<PathBuf>);

/// Each profile as it was when it last had credentials. While its files are being replaced, the process must neither fail nor use the
/// next identity.
static LAST_USABLE: Mutex<BTreeMap<Place, Profile>> = Mutex::new(BTreeMap::new());

#[derive(Clone)]
pub(super) struct Profile {
    settings: reqsign_aws_v4::Profile,
    host: Host,
}

pub(super) fn credentials(variables: &Variables) -> Result<Option<AwsProfile>, String> {
    let place = place_of(variables);
    let current =
        Profile::read(variables).and_then(|profile| Ok(profile.credentials()?.zip(Some(profile))));
    let mut last_usable = LAST_USABLE.lock();
    let why = match (current, last_usable.get(&place)) {
        (Ok(Some((credentials, profile))), _) => {
            last_usable.insert(place, profile);
            return Ok(Some(credentials));
        }
        (_, Some(last)) => return last.credentials(),
        (Ok(None), None) if variables.aws_profile().is_none() => return Ok(None),
        (Ok(None), None) => {
            "AWS_PROFILE names it, but it is missing, unreadable or has no credentials".to_owned()
        }
        (Err(why), None) => why,
    };
    let (name, files) = place;
    let files: Vec<_> = files
        .iter()
        .map(|file| file.display().to_string())
        .collect();
    let files = match files.is_empty() {
        true => "AWS_SHARED_CREDENTIALS_FILE, which is not set".to_owned(),
        false => files.join(" or "),
    };
    Err(format!("cannot use the profile {name:?} in {files}: {why}"))
}

fn place_of(variables: &Variables) -> Place {
    let files = [
        variables.aws_credentials_file(),
        variables.aws_config_file(),
    ];
    let name = variables.aws_profile().unwrap_or("default");
    (name.to_owned(), files.into_iter().flatten().collect())
}

impl Profile {
    pub(super) fn read(variables: &Variables) -> Result<Self, String> {
        let (name, files) = place_of(variables);
        let mut host = Host::new(variables);
        host.variables.insert("AWS_PROFILE".to_owned(), name);
        for file in files {
            // As in AWS's tools, an unreadable file counts as empty. It is usually in the home of another user.
            let text = read_text(&file).unwrap_or_default();
            host.files.insert(file, text);
        }
        // It only reads files, which `Host` does without waiting.
        let loaded = SharedConfig::new().load(&host.context()).now_or_never();
        let settings = loaded
            .ok_or("it was not read")?
            .map_err(|error| error.to_string())?;
        Ok(Self { settings, host })
    }

    pub(super) fn region(&self) -> Option<String> {
        self.get("region").map(str::to_owned)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.settings.get(key).filter(|value| !value.is_empty())
    }

    /// Picks one provider, because the chain of `reqsign` goes on to the next identity after an error.
    fn credentials(&self) -> Result<Option<AwsProfile>, String> {
        let mut host = self.host.clone();
        // A role needs a region for STS.
        let region = self.region().unwrap_or_else(|| "us-east-1".to_owned());
        host.variables.insert("AWS_REGION".to_owned(), region);
        let context = host.context();

        let has = |key| self.get(key).is_some();
        Ok(Some(
            match (
                self.get("aws_access_key_id"),
                self.get("aws_secret_access_key"),
            ) {
                _ if has("role_arn") => {
                    AwsProfile::Issued(Login::new(DefaultCredentialProvider::new(), context, ""))
                }
                (Some(key_id), Some(secret_key)) => AwsProfile::Keys(AwsCredential {
                    key_id: key_id.to_owned(),
                    secret_key: secret_key.to_owned(),
                    token: self.get("aws_session_token").map(str::to_owned),
                }),
                (Some(_), None) | (None, Some(_)) => {
                    return Err(
                        "it has only one of aws_access_key_id and aws_secret_access_key".to_owned(),
                    );
                }
                _ if has("sso_session") || has("sso_start_url") => {
                    AwsProfile::Issued(Login::new(SSOCredentialProvider::new(), context, ""))
                }
                _ if has("credential_process") => {
                    AwsProfile::Issued(Login::new(ProcessCredentialProvider::new(), context, ""))
                }
                _ if has("login_session") => {
                    return Err("login_session is not supported: set `credential_process = aws configure export-credentials` in another profile".to_owned());
                }
                _ => return Ok(None),
            },
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use pitr_proto::backup::storage_backend::Backend;

    use crate::logins::cloud_access;

    #[test]
    fn the_keys_of_a_profile_are_read_at_each_call_and_outlast_an_incomplete_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("credentials");
        let access = cloud_access(&|name| match name {
            "AWS_SHARED_CREDENTIALS_FILE" => Some(file.display().to_string()),
            "AWS_EC2_METADATA_DISABLED" => Some("true".to_owned()),
            _ => None,
        });
        let place = pitr_storage::backend_of_url("s3://b/p").unwrap();
        let lent = |text: &str| {
            fs::write(&file, text).unwrap();
            let mut place = place.clone();
            access.lend_keys(&mut place).unwrap();
            match place.backend {
                Some(Backend::S3(s3)) => s3.access_key,
                _ => unreachable!(),
            }
        };
        let keys = |id| {
            format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = s # of May\n")
        };

        assert_eq!(lent("[default]\naws_access_key_id = a"), "");
        assert!(access.why_no_keys(&place).unwrap().contains("only one of"));
        assert_eq!(lent(&keys("old")), "old");
        for incomplete in ["", "[defa", "[default]\naws_access_key_id = new"] {
            assert_eq!(lent(incomplete), "old");
        }
        assert_eq!(lent(&keys("new")), "new");
        assert_eq!(lent("[default]\nrole_arn = r\nsource_profile = other"), "");
        assert!(
            access
                .why_no_keys(&place)
                .unwrap()
                .contains("the AWS profile \"default\"")
        );
    }
}
