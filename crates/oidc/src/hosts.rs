//! Restricts the hosts from which an identity provider's keys may be fetched.

use crate::TokenError;
use bulkhead_model::settings::{Host, HostAllowlist, IDENTITY_PROVIDER_HOSTS};

/// Restricts the URLs of an issuer's discovery document and keys.
#[derive(Debug, Clone)]
pub enum AllowedHosts {
    /// For issuers that tenants choose: the hosts in the setting [`IDENTITY_PROVIDER_HOSTS`].
    Listed(HostAllowlist),
    /// For an issuer that an operator has configured: any host over HTTPS, and loopback over HTTP.
    AnyHttpsOrLoopback,
}

impl AllowedHosts {
    /// Checks that the URL may be fetched.
    ///
    /// # Errors
    /// Fails if the URL's host or scheme is not allowed.
    pub fn check(&self, url: &str) -> Result<(), TokenError> {
        match self {
            Self::Listed(hosts) => check_host_allowed(hosts, url),
            // Parsing the host as a `HostAllowlist` checks the scheme, because such a list accepts plain HTTP only for
            // loopback addresses.
            Self::AnyHttpsOrLoopback
                if Host::from_url(url).is_some_and(|host| HostAllowlist::parse(&host.to_string()).is_some()) =>
            {
                Ok(())
            }
            Self::AnyHttpsOrLoopback => Err(not_https_error(url)),
        }
    }
}

/// Checks that the URL's host is one of those that the operator allows.
///
/// # Errors
/// If the host is not allowed. The message reports the host and the setting.
pub fn check_host_allowed(hosts: &HostAllowlist, url: &str) -> Result<(), TokenError> {
    let host = Host::from_url(url).ok_or_else(|| not_https_error(url))?;
    if hosts.contains(&host) {
        return Ok(());
    }

    let setting = IDENTITY_PROVIDER_HOSTS.name;
    let message = format!(
        "Fetching identity provider keys from {host} is not allowed. An operator can allow it with `bulkhead setting \
         set {setting}`."
    );
    Err(TokenError::Invalid(message))
}

fn not_https_error(url: &str) -> TokenError {
    TokenError::Invalid(format!("{url} must begin with https:// followed by a host name."))
}
