//! The environment variables that the clouds' own tools read, in their order. A set of which a part is missing is
//! told, never passed over: the identity behind it would be another one, and mostly a broader one.

use std::path::{Path, PathBuf};

use super::access::{AwsIdentity, AzureIdentity, CloudAccess, GoogleIdentity, Token};
use super::network::{Network, Proxies};
use super::profile::{self, Files};
use super::{RequestLimits, Secret};

/// Gives a variable that is set and not empty, without the whitespace around it: what comes from a file or a Kubernetes
/// Secret mostly ends with a line break.
type Read<'a> = &'a dyn Fn(&str) -> Option<String>;

impl CloudAccess {
    /// What the environment of a process offers. `variable` reads one, so that no library does.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Self {
        let text: Read<'_> = &|name| {
            let value = variable(name)?.trim().to_owned();
            (!value.is_empty()).then_some(value)
        };
        let secret = |name| text(name).map(Secret::new);
        let azure = match azure(text).unwrap_or_else(AzureIdentity::Unusable) {
            machine @ AzureIdentity::Machine { .. } => {
                let checked = check_as_read(variable, &[IDENTITY_HEADER], is_plain);
                checked.map_or_else(AzureIdentity::Unusable, |()| machine)
            }
            other => other,
        };
        let google = match google(text) {
            GoogleIdentity::Machine => {
                let checked = check_as_read(variable, &GCE_HOSTS, is_host);
                checked.map_or_else(GoogleIdentity::Unusable, |()| GoogleIdentity::Machine)
            }
            other => other,
        };
        Self {
            s3_access_key: secret("AWS_ACCESS_KEY_ID"),
            s3_secret_access_key: secret("AWS_SECRET_ACCESS_KEY"),
            s3_session_token: secret("AWS_SESSION_TOKEN"),
            s3_region: text("AWS_REGION").or_else(|| text("AWS_DEFAULT_REGION")),
            gcs_credentials: secret("GOOGLE_APPLICATION_CREDENTIALS_JSON"),
            azure_account: text("AZURE_STORAGE_ACCOUNT"),
            azure_key: secret("AZURE_STORAGE_KEY"),
            azure_sas: secret("AZURE_STORAGE_SAS_TOKEN"),
            limits: RequestLimits::default(),
            aws: aws(text).unwrap_or_else(AwsIdentity::Unusable),
            given_place: None,
            azure,
            google,
            profile_region: profiles(text).region_of(&profile_name(text)),
            sts_endpoint: text("AWS_ENDPOINT_URL_STS"),
            network: Network {
                connections: None,
                ca_path: None,
                proxies: Some(Proxies::from_variables(text)),
            },
        }
    }
}

/// The header that Azure's identity service wants to see.
const IDENTITY_HEADER: &str = "IDENTITY_HEADER";
/// Where Google's metadata service is, if not at its usual address.
const GCE_HOSTS: [&str; 3] = ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"];

/// Fails if one of these variables cannot be used as it is: the client reads them itself when it asks for the identity of
/// a machine.
fn check_as_read(
    variable: Read<'_>,
    names: &[&str],
    is_usable: impl Fn(&str) -> bool,
) -> Result<(), String> {
    let unusable = |name: &&&str| variable(name).is_some_and(|value| !is_usable(&value));
    match names.iter().find(unusable) {
        None => Ok(()),
        Some(name) => Err(format!(
            "{name} cannot be used: it is empty, or has characters that do not belong there, such as a line break at its end"
        )),
    }
}

fn is_plain(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_host(value: &str) -> bool {
    is_plain(value) && ::url::Url::parse(&format!("http://{value}/")).is_ok()
}

/// Variables that mean something only together: all of them, or none.
fn together<const N: usize>(
    text: Read<'_>,
    names: [&str; N],
) -> Result<Option<[String; N]>, String> {
    let values = names.map(text);
    let set = |is_set: bool| {
        let of = names.iter().zip(&values);
        let of = of.filter(|(_, value)| value.is_some() == is_set);
        of.map(|(name, _)| *name).collect::<Vec<_>>()
    };
    match (&set(true)[..], &set(false)[..]) {
        ([], _) => Ok(None),
        (_, []) => Ok(Some(values.map(Option::unwrap_or_default))),
        (given, missing) => Err(lacks(given, &missing.join(" and "))),
    }
}

fn lacks(given: &[&str], missing: &str) -> String {
    format!(
        "{} is set in the environment, and {missing} is missing: set it too, or unset the first",
        given.join(" and ")
    )
}

fn aws(text: Read<'_>) -> Result<AwsIdentity, String> {
    // Their values are among the keys, and win over every identity.
    let keys = together(text, ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"])?;
    if keys.is_some() {
        return Ok(AwsIdentity::Machine);
    }
    if text("AWS_SESSION_TOKEN").is_some() {
        let keys = "AWS_ACCESS_KEY_ID with AWS_SECRET_ACCESS_KEY";
        return Err(lacks(&["AWS_SESSION_TOKEN"], keys));
    }
    let web = together(text, ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"])?;
    if let Some([token_file, role_arn]) = web {
        return Ok(AwsIdentity::WebToken {
            token_file: token_file.into(),
            role_arn,
            session_name: text("AWS_ROLE_SESSION_NAME"),
        });
    }
    if let Some(variable) = PROFILE.into_iter().find(|name| text(name).is_some()) {
        let name = profile_name(text);
        let file = profiles(text).with_keys_of(&name);
        let file = file.ok_or_else(|| lacks(&[variable], "AWS_SHARED_CREDENTIALS_FILE"))?;
        return Ok(AwsIdentity::Profile { file, name });
    }
    if let Some(file) = profiles(text).with_default_keys()? {
        let name = profile::DEFAULT.to_owned();
        return Ok(AwsIdentity::Profile { file, name });
    }
    if let Some(container) = container(text)? {
        return Ok(container);
    }
    if machine_is_forbidden(text) {
        return Err(
            "there are no credentials in the storage URL or the environment, and AWS_EC2_METADATA_DISABLED prevents \
             using those of the machine"
                .to_owned(),
        );
    }
    Ok(AwsIdentity::Machine)
}

/// They name a profile; the first one counts.
const PROFILE: [&str; 2] = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];

fn profile_name(text: Read<'_>) -> String {
    let named = PROFILE.into_iter().find_map(text);
    named.unwrap_or_else(|| profile::DEFAULT.to_owned())
}

/// The files of AWS's tools.
fn profiles(text: Read<'_>) -> Files {
    let file = |variable: &str, usual: &str| {
        let named = text(variable).map(PathBuf::from);
        named.or_else(|| Some(Path::new(&text("HOME")?).join(usual)))
    };
    Files {
        credentials: file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
        config: file("AWS_CONFIG_FILE", ".aws/config"),
    }
}

fn machine_is_forbidden(text: Read<'_>) -> bool {
    let disabled = text("AWS_EC2_METADATA_DISABLED");
    disabled.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// The host where ECS's agent answers; its path is that of the container.
const ECS_AGENT: &str = "http://169.254.170.2";

fn container(text: Read<'_>) -> Result<Option<AwsIdentity>, String> {
    const RELATIVE: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
    const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    const TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
    const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
    let url = match (text(RELATIVE), text(FULL)) {
        (Some(path), _) => format!("{ECS_AGENT}{path}"),
        (None, Some(url)) => {
            may_see_a_token(&url).map_err(|why| format!("{FULL} {why}"))?;
            url
        }
        (None, None) => {
            let token = [TOKEN_FILE, TOKEN]
                .into_iter()
                .find(|name| text(name).is_some());
            return match token {
                Some(name) => Err(lacks(&[name], FULL)),
                None => Ok(None),
            };
        }
    };
    let file = text(TOKEN_FILE).map(|file| Token::File(file.into()));
    let token = file.or_else(|| Some(Token::Text(Secret::new(text(TOKEN)?))));
    Ok(Some(AwsIdentity::Container { url, token }))
}

/// The rule of AWS's tools: unencrypted only to this machine and to the agents of ECS and EKS.
fn may_see_a_token(url: &str) -> Result<(), String> {
    let agents = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];
    let parsed = ::url::Url::parse(url).map_err(|error| format!("is not a URL: {error}"))?;
    let local = match parsed.host() {
        Some(::url::Host::Domain(name)) => name == "localhost",
        Some(::url::Host::Ipv4(ip)) => ip.is_loopback(),
        Some(::url::Host::Ipv6(ip)) => ip.is_loopback(),
        None => false,
    };
    let agent = parsed.host_str().is_some_and(|host| agents.contains(&host));
    match parsed.scheme() {
        "https" => Ok(()),
        "http" if local || agent => Ok(()),
        _ => Err("would send a token to another host without encryption: use https".to_owned()),
    }
}

fn azure(text: Read<'_>) -> Result<AzureIdentity, String> {
    const ID: [&str; 2] = ["AZURE_CLIENT_ID", "AZURE_TENANT_ID"];
    const SECRET: &str = "AZURE_CLIENT_SECRET";
    const TOKEN_FILE: &str = "AZURE_FEDERATED_TOKEN_FILE";
    for proof in [SECRET, TOKEN_FILE] {
        let Some([client_id, tenant_id, value]) =
            text(proof).map_or(Ok(None), |_| together(text, [ID[0], ID[1], proof]))?
        else {
            continue;
        };
        return Ok(AzureIdentity::Application {
            client_id,
            tenant_id,
            authority_host: text("AZURE_AUTHORITY_HOST"),
            proof: match proof {
                SECRET => Token::Text(Secret::new(value)),
                _ => Token::File(value.into()),
            },
        });
    }
    for other in ["AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_USERNAME"] {
        if text(other).is_some() {
            return Err(format!(
                "{other} is not supported: use {SECRET} or {TOKEN_FILE}"
            ));
        }
    }
    // The id of a client alone is that of one of the machine's identities.
    if text(ID[1]).is_some() {
        together(text, ID)?;
        return Err(lacks(&ID, &format!("{SECRET} or {TOKEN_FILE}")));
    }
    Ok(AzureIdentity::Machine {
        client_id: text(ID[0]),
        endpoint: text("IDENTITY_ENDPOINT"),
    })
}

fn google(text: Read<'_>) -> GoogleIdentity {
    if let Some(file) = text("GOOGLE_APPLICATION_CREDENTIALS") {
        return GoogleIdentity::File(file.into());
    }
    // Where `gcloud auth application-default login` leaves it.
    let folder = text("CLOUDSDK_CONFIG").map(PathBuf::from);
    let folder = folder.or_else(|| Some(Path::new(&text("HOME")?).join(".config/gcloud")));
    let file = folder.map(|folder| folder.join("application_default_credentials.json"));
    match file.filter(|file| file.exists()) {
        Some(file) => GoogleIdentity::File(file),
        None => GoogleIdentity::Machine,
    }
}
