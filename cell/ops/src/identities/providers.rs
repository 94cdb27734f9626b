//! OpenID Connect identity providers, whose tokens can be exchanged for role sessions.

use super::{IdentityEdit, IdentityError};
use crate::{OpError, identity_tokens::check_host_allowed};
use bulkhead_cell_index::{
    identity::{AccountConfigChange, IdentityProvider},
    restrictions,
    version::Tags,
};
use bulkhead_cell_limits::{
    IDENTITY_TAGS_MAX,
    identity_providers::{
        IDENTITY_PROVIDERS_MAX, PROVIDER_CLIENT_IDS_MAX, PROVIDER_TEXT_CHARACTERS_MAX, PROVIDER_THUMBPRINTS_MAX,
    },
};
use bulkhead_model::AccountId;

/// The name of a provider in ARNs and condition keys: its URL without `https://`.
pub fn provider_name(issuer: &str) -> &str {
    issuer.split_once("://").map_or(issuer, |(_, name)| name)
}

pub fn provider_arn(account: AccountId, name: &str) -> String {
    format!("arn:aws:iam::{account}:oidc-provider/{name}")
}

impl IdentityEdit<'_> {
    /// Returns the provider with this ARN.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` if there is none.
    pub fn provider(&self, arn: &str) -> Result<IdentityProvider, OpError> {
        let name = arn.strip_prefix(&provider_arn(self.account, ""));
        let existing = name.map(|name| self.view.identity_provider(self.account, name)).transpose()?.flatten();
        Ok(existing.ok_or_else(|| IdentityError::NoSuchEntity(format!("OpenIDConnect provider {arn}")))?)
    }

    /// # Errors
    /// Fails with `AlreadyExists`, `LimitExceeded` or `Invalid`. A host that the operator does not allow is `Invalid`.
    pub fn create_provider(
        &mut self,
        issuer: &str,
        client_ids: Vec<String>,
        thumbprints: Vec<String>,
        tags: Tags,
    ) -> Result<IdentityProvider, OpError> {
        check_url(issuer)?;
        check_host_allowed(&self.allowed_provider_hosts, issuer)
            .map_err(|error| IdentityError::Invalid(error.to_string()))?;
        let name = provider_name(issuer);
        let existing = self.view.identity_provider(self.account, name)?;
        self.check_absent_unless_retry(existing.as_ref(), || format!("provider with url {issuer}"))?;
        if let Some(provider) = existing {
            return Ok(provider);
        }

        if self.view.identity_providers(self.account)?.len() >= IDENTITY_PROVIDERS_MAX {
            let quota = "OpenIdConnectProvidersPerAccount";
            return Err(IdentityError::LimitExceeded { quota, max: IDENTITY_PROVIDERS_MAX }.into());
        }

        let provider =
            IdentityProvider { issuer: issuer.to_owned(), client_ids, thumbprints, tags, created_at: self.now };
        validate_provider(&provider, IDENTITY_TAGS_MAX)?;
        self.put_provider(provider.clone());
        Ok(provider)
    }

    /// Changes the provider with this ARN.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `LimitExceeded` or `Invalid`.
    pub fn change_provider(&mut self, arn: &str, change: impl FnOnce(&mut IdentityProvider)) -> Result<(), OpError> {
        let previous = self.provider(arn)?;
        let mut provider = previous.clone();
        change(&mut provider);
        validate_provider(&provider, IDENTITY_TAGS_MAX.max(previous.tags.len()))?;
        if provider != previous || restrictions::has_unrecovered_changes(self.view.reader(), self.account)? {
            self.put_provider(provider);
        }
        Ok(())
    }

    /// Deletes the provider with this ARN. As in IAM, the call succeeds even if the provider does not exist.
    pub fn delete_provider(&mut self, arn: &str) -> Result<(), OpError> {
        let Some(name) = arn.strip_prefix(&provider_arn(self.account, "")) else { return Ok(()) };
        let Some(provider) = self.view.identity_provider(self.account, name)? else {
            return self.record_restrictions_if_needed(restrictions::request_restrictions::for_resource_deleted(
                &format!("provider {name}"),
            ));
        };

        let name = provider_name(&provider.issuer).to_owned();
        self.changes.push(AccountConfigChange::Provider { name, provider: None });
        Ok(())
    }

    fn put_provider(&mut self, provider: IdentityProvider) {
        let name = provider_name(&provider.issuer).to_owned();
        self.changes.push(AccountConfigChange::Provider { name, provider: Some(provider) });
    }
}

/// # Errors
/// Fails with `Invalid` and a message that describes valid provider URLs.
fn check_url(issuer: &str) -> Result<(), OpError> {
    let has_valid_characters =
        issuer.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/.-_~%[]+=,@".contains(&byte));
    if has_valid_characters && issuer.len() <= PROVIDER_TEXT_CHARACTERS_MAX {
        return Ok(());
    }

    let message = format!(
        "Invalid Open ID Connect Provider URL. It must not exceed {PROVIDER_TEXT_CHARACTERS_MAX} characters or contain \
         a query or fragment."
    );
    Err(IdentityError::Invalid(message).into())
}

/// # Errors
/// Fails with `LimitExceeded` or `Invalid`.
fn validate_provider(provider: &IdentityProvider, tags_max: usize) -> Result<(), OpError> {
    let IdentityProvider { client_ids, thumbprints, tags, .. } = provider;
    for (quota, count, max) in [
        ("ClientIdsPerOpenIdConnectProvider", client_ids.len(), PROVIDER_CLIENT_IDS_MAX),
        ("ThumbprintsPerOpenIdConnectProvider", thumbprints.len(), PROVIDER_THUMBPRINTS_MAX),
        ("TagsPerOpenIdConnectProvider", tags.len(), tags_max),
    ] {
        if count > max {
            return Err(IdentityError::LimitExceeded { quota, max }.into());
        }
    }

    if let Some(client_id) =
        client_ids.iter().find(|client_id| !(1..=PROVIDER_TEXT_CHARACTERS_MAX).contains(&client_id.len()))
    {
        let len = client_id.len();
        let max = PROVIDER_TEXT_CHARACTERS_MAX;
        return Err(IdentityError::Invalid(format!("A client ID must be 1 to {max} bytes long, not {len}.")).into());
    }

    let is_thumbprint = |text: &String| text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match thumbprints.iter().find(|text| !is_thumbprint(text)) {
        Some(invalid_thumbprint) => Err(IdentityError::Invalid(format!(
            "The thumbprint {invalid_thumbprint} is invalid. It must be 40 hex digits."
        ))
        .into()),
        None => Ok(()),
    }
}
