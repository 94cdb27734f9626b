//! The hosts from which keys may be fetched.

use crate::TokenError;
use bulkhead_model::settings::{Host, Hosts, IDENTITY_PROVIDERS};

/// Restricts the URLs of an issuer's discovery document and keys.
#[derive(Debug, Clone)]
pub enum AllowedHosts {
    /// For issuers that tenants choose: the hosts in the setting [`IDENTITY_PROVIDERS`].
    Listed(Hosts),
    /// For an issuer that an operator has configured: any host over HTTPS, and loopback over HTTP.
    AnySecure,
}

impl AllowedHosts {
    /// # Errors
    /// When the URL must not be fetched.
    pub fn check(&self, url: &str) -> Result<(), TokenError> {
        match self {
            Self::Listed(hosts) => host_among(hosts, url),
            // `Hosts` accepts plain HTTP only for loopback.
            Self::AnySecure if Host::of(url).is_some_and(|host| Hosts::parse(&host.to_string()).is_some()) => Ok(()),
            Self::AnySecure => Err(not_https(url)),
        }
    }
}

/// Checks that the URL is at one of the hosts that the operator allows.
///
/// # Errors
/// Names the host and the setting.
pub fn host_among(hosts: &Hosts, url: &str) -> Result<(), TokenError> {
    let host = Host::of(url).ok_or_else(|| not_https(url))?;
    if hosts.contains(&host) {
        return Ok(());
    }
    let setting = IDENTITY_PROVIDERS.name;
    let message = format!(
        "Fetching identity provider keys from {host} is not allowed. An operator can allow it with `bulkhead setting set {setting}`."
    );
    Err(TokenError::Invalid(message))
}

fn not_https(url: &str) -> TokenError {
    TokenError::Invalid(format!("{url} must begin with https:// followed by a host name."))
}
