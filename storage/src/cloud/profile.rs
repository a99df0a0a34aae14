//! Profiles in the files that AWS's tools keep: keys in `~/.aws/credentials`, settings in `~/.aws/config`, and sometimes
//! keys there too.

use std::io;
use std::path::{Path, PathBuf};

use pitr_format::text;

/// The profile that is used if none is named.
pub(super) const DEFAULT: &str = "default";

const KEY_ID: &str = "aws_access_key_id";
const SECRET_KEY: &str = "aws_secret_access_key";
/// Settings of profiles that are something else than keys.
const OTHER_KINDS: [&str; 7] = [
    ROLE,
    "credential_process",
    "credential_source",
    "login_session",
    "sso_session",
    "sso_start_url",
    "web_identity_token_file",
];
const ROLE: &str = "role_arn";

/// Where the profiles are, in the order in which keys are looked for.
pub(super) struct Files {
    pub(super) credentials: Option<PathBuf>,
    pub(super) config: Option<PathBuf>,
}

/// The settings of one profile in one file.
struct Profile(Vec<(String, String)>);

impl Files {
    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        self.credentials.iter().chain(&self.config)
    }

    /// Returns the file with the keys of a named profile; the first file if neither has them.
    pub(super) fn with_keys_of(&self, name: &str) -> Option<PathBuf> {
        let has_keys = |file: &&PathBuf| {
            let profile = Profile::read(file, name).ok().flatten();
            profile.is_some_and(|profile| profile.keys().is_some())
        };
        self.all().find(has_keys).or(self.all().next()).cloned()
    }

    /// Returns the file with the keys of the profile `default`. `None` if there is no such profile, or if it only has
    /// settings such as a region.
    pub(super) fn with_default_keys(&self) -> Result<Option<PathBuf>, String> {
        let mut found = None;
        let mut other_kind = None;
        for file in self.all() {
            let at = format!("the profile {DEFAULT:?} in {}", file.display());
            let profile = match Profile::read(file, DEFAULT) {
                Ok(Some(profile)) => profile,
                // As AWS's tools: mostly the home of another user.
                Ok(None) | Err(_) => continue,
            };
            let kind = OTHER_KINDS.iter().find(|kind| profile.get(kind).is_some());
            match kind {
                Some(&ROLE) => return Err(unsupported(&at, ROLE)),
                Some(kind) => other_kind = other_kind.or(Some(unsupported(&at, kind))),
                None => {}
            }
            if profile.keys().is_some() {
                found = found.or(Some(file.clone()));
            } else if profile.get(KEY_ID).or(profile.get(SECRET_KEY)).is_some() {
                return Err(format!("{at} has only one of {KEY_ID} and {SECRET_KEY}"));
            }
        }
        match (found, other_kind) {
            (None, Some(why)) => Err(why),
            (found, _) => Ok(found),
        }
    }

    /// Returns the region that a profile names.
    pub(super) fn region_of(&self, name: &str) -> Option<String> {
        let files = self.config.iter().chain(&self.credentials);
        let mut profiles = files.filter_map(|file| Profile::read(file, name).ok().flatten());
        profiles.find_map(|profile| profile.get("region").map(str::to_owned))
    }
}

fn unsupported(profile: &str, kind: &str) -> String {
    format!(
        "{profile} has {kind}, which is not supported: name a profile with keys by AWS_PROFILE, set AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY, or give `role-arn` in the storage's URL"
    )
}

impl Profile {
    /// `None` if the file does not have the profile.
    fn read(file: &Path, name: &str) -> io::Result<Option<Self>> {
        let text = pitr_env::secret_file::read(file).and_then(text::decode)?;
        Ok(Self::parse(&text, name))
    }

    /// The settings below `[name]` or `[profile name]`, which may be there more than once: the last value counts.
    fn parse(text: &str, name: &str) -> Option<Self> {
        let is_named = |title: &str| {
            let title = title.trim();
            let named = title.strip_prefix("profile ").unwrap_or(title).trim();
            title == name || named.trim_matches('"') == name
        };
        let mut settings = None;
        let mut is_inside = false;
        for line in text.lines().map(str::trim) {
            if let Some((title, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                is_inside = is_named(title);
                if is_inside {
                    settings.get_or_insert_with(Vec::new);
                }
            } else if let (true, Some((key, value))) = (is_inside, line.split_once('=')) {
                if !line.starts_with(['#', ';']) {
                    let value = without_comment(value).trim().to_owned();
                    let setting = (key.trim().to_ascii_lowercase(), value);
                    settings.get_or_insert_with(Vec::new).push(setting);
                }
            }
        }
        settings.map(Self)
    }

    fn get(&self, key: &str) -> Option<&str> {
        let mut of_key = self.0.iter().rev().filter(|(known, _)| known == key);
        of_key
            .next()
            .map(|(_, value)| &**value)
            .filter(|value| !value.is_empty())
    }

    fn keys(&self) -> Option<(&str, &str)> {
        self.get(KEY_ID).zip(self.get(SECRET_KEY))
    }
}

/// A comment behind a value begins after a space, which no key has.
fn without_comment(value: &str) -> &str {
    let begins = [" #", " ;", "\t#", "\t;"].map(|begin| value.find(begin));
    let end = begins.into_iter().flatten().min().unwrap_or(value.len());
    &value[..end]
}

/// Reads the keys of a profile. Profiles that are something else than keys are refused by what they are.
#[cfg(feature = "cloud")]
pub(super) fn read(file: &Path, name: &str) -> Result<object_store::aws::AwsCredential, String> {
    let place = format!("the profile {name:?} (AWS_PROFILE) in {}", file.display());
    let profile = Profile::read(file, name).map_err(|e| format!("cannot read {place}: {e}"))?;
    let profile = profile.ok_or(format!("cannot find {place}"))?;
    let (key_id, secret_key) = profile.keys().ok_or(format!(
        "{place} has no {KEY_ID} with {SECRET_KEY}: other kinds of profiles are not supported"
    ))?;
    let keys = super::sendable::aws_keys(key_id, secret_key, profile.get("aws_session_token"));
    keys.map_err(|why| format!("{place} cannot be used: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "cloud")]
    #[test]
    fn a_profile_gives_its_keys_or_says_what_is_wrong() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("credentials");
        let text = "# mine\n[default]\naws_access_key_id = a\n\n[ backup ]\naws_access_key_id=b\n\
                    aws_secret_access_key = s=/+ # of May\n[sso]\nsso_session = x\naws_access_key_id = c\n";
        std::fs::write(&file, text).unwrap();
        let keys = read(&file, "backup").unwrap();
        assert_eq!((&*keys.key_id, &*keys.secret_key), ("b", "s=/+"));
        assert_eq!(keys.token, None);
        for (name, why) in [("sso", "not supported"), ("other", "cannot find")] {
            let error = read(&file, name).unwrap_err();
            assert!(error.contains(why) && error.contains(name), "{error}");
        }
        let error = read(&dir.path().join("none"), "backup").unwrap_err();
        assert!(error.contains("cannot read"), "{error}");
    }

    #[test]
    fn the_profile_default_counts_only_if_it_has_keys_and_what_it_has_instead_is_named() {
        const KEYS: &str = "[default]\naws_access_key_id = a\naws_secret_access_key = b\n";
        let dir = tempfile::tempdir().unwrap();
        let found = |credentials: &str, config: &str| {
            let (first, second) = (dir.path().join("credentials"), dir.path().join("config"));
            std::fs::write(&first, credentials).unwrap();
            std::fs::write(&second, config).unwrap();
            let files = Files {
                credentials: Some(first),
                config: Some(second),
            };
            let file = files.with_default_keys()?;
            let name = file.map(|file| file.file_name().unwrap().to_str().unwrap().to_owned());
            Ok::<_, String>(name.unwrap_or_default())
        };
        for (credentials, config, file) in [
            (KEYS, "", "credentials"),
            ("", KEYS, "config"),
            (
                "[other]\naws_access_key_id = a",
                "[default]\nregion = x",
                "",
            ),
            (KEYS, "[default]\nsso_session = x", "credentials"),
            ("", "", ""),
        ] {
            assert_eq!(found(credentials, config).as_deref(), Ok(file));
        }
        for (credentials, config, named) in [
            ("[default]\naws_access_key_id = a", "", "only one of"),
            (KEYS, "[default]\nrole_arn = x", "role_arn"),
            ("", "[default]\nsso_session = x", "sso_session"),
        ] {
            let why = found(credentials, config).unwrap_err();
            assert!(why.contains(named), "{why}");
        }
    }
}
