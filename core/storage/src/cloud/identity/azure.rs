//! The identity of this process in Entra ID.

use object_store::azure::MicrosoftAzureBuilder;

use super::renewed::Renewed;
use super::{allow_machine, incomplete};
use crate::cloud::CloudAccess;
use crate::cloud::connect::unusable;
use crate::cloud::sendable::check_url;

const CLIENT: &str = "AZURE_CLIENT_ID";
const TENANT: &str = "AZURE_TENANT_ID";
pub(in crate::cloud) const SECRET: &str = "AZURE_CLIENT_SECRET";
pub(super) const TOKEN_FILE: &str = "AZURE_FEDERATED_TOKEN_FILE";

/// Gives a client that is otherwise complete the identity of an application or of the machine.
pub(in crate::cloud) fn authorize(
    builder: MicrosoftAzureBuilder,
    access: &CloudAccess,
) -> object_store::Result<MicrosoftAzureBuilder> {
    let variables = &access.variables;
    let proof = [SECRET, TOKEN_FILE]
        .into_iter()
        .find(|name| variables.get(name).is_some());
    let configured = match proof {
        Some(proof) => as_application(builder.clone(), access, proof),
        None => as_machine(builder.clone(), access),
    };
    let provider = configured.map_err(unusable)?.build()?.credentials().clone();
    Ok(builder.with_credentials(Renewed::cached("Entra ID".to_owned(), provider)))
}

fn as_application(
    builder: MicrosoftAzureBuilder,
    access: &CloudAccess,
    proof: &str,
) -> Result<MicrosoftAzureBuilder, String> {
    let [client, tenant, value] = access
        .variables
        .all([CLIENT, TENANT, proof])?
        .unwrap_or_default();
    let authority = access.variables.get("AZURE_AUTHORITY_HOST");
    let authority = authority.map_or("https://login.microsoftonline.com", |host| {
        host.trim_end_matches('/')
    });
    check_url(
        "the authority with the tenant",
        &format!("{authority}/{tenant}/token"),
    )?;
    let builder = builder
        .with_client_id(client)
        .with_tenant_id(tenant)
        .with_authority_host(authority);
    Ok(match proof {
        SECRET => builder.with_client_secret(value),
        _ => builder.with_federated_token_file(value),
    })
}

fn as_machine(
    mut builder: MicrosoftAzureBuilder,
    access: &CloudAccess,
) -> Result<MicrosoftAzureBuilder, String> {
    let variables = &access.variables;
    let proofs = format!("{SECRET} or {TOKEN_FILE}");
    for other in ["AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_USERNAME"] {
        if variables.get(other).is_some() {
            return Err(format!("{other} is not supported: use {proofs}"));
        }
    }
    if variables.get(TENANT).is_some() {
        variables.all([CLIENT, TENANT])?;
        return Err(incomplete(&format!("{CLIENT} and {TENANT}"), &proofs));
    }

    allow_machine(access)?;
    variables.check_untrimmed("IDENTITY_HEADER", |_| true)?;
    // A machine may have several identities.
    if let Some(client) = variables.get(CLIENT) {
        builder = builder.with_client_id(client);
    }
    if let Some(url) = variables.get("IDENTITY_ENDPOINT") {
        check_url("IDENTITY_ENDPOINT", url)?;
        builder = builder.with_msi_endpoint(url);
    }
    Ok(builder)
}
