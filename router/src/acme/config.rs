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
    /// URL of the CA's ACME directory.
    pub directory: String,
    /// File containing the ACME account key (P-256, PKCS #8). Must be the same on all routers, which also use it to
    /// encrypt the shared certificate. Create it with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`.
    pub account_key_file: PathBuf,
    /// Listen address used only for HTTP-01 challenges.
    pub listen: SocketAddr,
    /// CA certificate used to verify the ACME server, if the system does not already trust it.
    pub ca_file: Option<PathBuf>,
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
                "s3_tls.acme.names contains {name}, but a wildcard requires a DNS challenge, which routers do not \
                 support; obtain the certificate with another ACME client and add it to s3_tls.certificates"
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
