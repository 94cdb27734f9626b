//! The `[s3_tls.acme]` table of the configuration.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use schemars::JsonSchema;
use serde::Deserialize;
use std::{net::SocketAddr, path::PathBuf};

/// Obtain and renew a certificate with ACME, once for all routers. By enabling this, you accept the CA's terms of
/// service.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcmeConfig {
    /// Host names to include in the certificate. The CA must be able to reach a router on port 80 at each name.
    /// Wildcards are not supported.
    pub names: Vec<String>,
    /// The control plane's `dns.zone`. If set, routers also obtain a certificate for `*.ZONE` with a DNS challenge, and
    /// pass it to the cell endpoints.
    pub account_zone: Option<String>,
    /// URL of the CA's ACME directory.
    pub directory: String,
    /// File containing the ACME account key (P-256, PKCS #8). Must be the same on all routers, which also use it to
    /// encrypt the shared certificate. Create it with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`.
    pub account_key_file: PathBuf,
    /// Listen address used only for HTTP-01 challenges.
    pub listen: SocketAddr,
    /// CA certificate used to verify the ACME server, if the system does not already trust it.
    pub ca_file: Option<PathBuf>,
    /// Never contact the CA. Without a certificate, routers then serve a self-signed one.
    #[serde(default)]
    pub paused: bool,
    pub external_account: Option<ExternalAccount>,
}

/// Credentials for a CA that requires external account binding (EAB).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalAccount {
    /// Key identifier issued by the CA.
    pub key_id: String,
    /// File containing the HMAC key issued by the CA, in base64url.
    pub hmac_key_file: PathBuf,
}

impl AcmeConfig {
    /// Returns the settings for the certificate of account names, if one is wanted. It is ordered separately, so that
    /// nodes do not get the key of the routers' names, and a failed DNS challenge does not affect those names.
    pub fn for_account_zone(&self) -> Option<Self> {
        Some(Self { names: vec![format!("*.{}", self.account_zone.as_ref()?)], ..self.clone() })
    }

    /// Returns the zone if these settings come from [`Self::for_account_zone`].
    pub(super) fn wildcard_zone(&self) -> Option<&str> {
        self.names.first()?.strip_prefix("*.")
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// Fails if a setting is invalid. The error names its key.
    pub fn validate(&self) -> Result<(), String> {
        if self.names.is_empty() {
            return Err("s3_tls.acme.names is empty; specify at least one host name, such as s3.example.org".into());
        }

        if let Some(name) = self.names.iter().find(|name| name.contains('*')) {
            return Err(format!(
                "s3_tls.acme.names contains {name}, but routers obtain a wildcard only for s3_tls.acme.account_zone; \
                 for other wildcards, use another ACME client and add the certificate to s3_tls.certificates"
            ));
        }

        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
        if let Some(zone) = &self.account_zone
            && (zone.split('.').any(str::is_empty) || !zone.bytes().all(is_allowed))
        {
            return Err(format!(
                "s3_tls.acme.account_zone is {zone:?}, but must be a domain name such as accounts.example.org"
            ));
        }

        if !self.directory.starts_with("https://") {
            return Err(format!("s3_tls.acme.directory is {:?}, but must begin with https://", self.directory));
        }

        if self.external_account.as_ref().is_some_and(|account| account.key_id.is_empty()) {
            return Err(
                "s3_tls.acme.external_account.key_id is empty; specify the identifier that the CA issued".into()
            );
        }

        Ok(())
    }
}
