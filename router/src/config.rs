//! The router's configuration file.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{
    acme::AcmeConfig,
    console::ConsoleConfig,
    limits,
    proxies::{TrustedProxies, TrustedProxiesConfig},
};
use bulkhead_service::{
    config::{ConfigError, DocumentedConfig, Validate, load},
    telemetry::TelemetryConfig,
    tls::{TlsConfig, TlsFiles, check_plain_http_allowed},
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The configuration of `bulkhead-router`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Directory where the router saves its routing table and settings.
    pub data: PathBuf,
    /// Listen address for S3 requests over plain HTTP.
    pub s3: SocketAddr,
    /// Listen address for health checks, metrics, and requests that cell endpoints relay.
    pub admin: SocketAddr,
    /// API addresses of the control plane nodes. Only one needs to be reachable.
    pub control_plane: Vec<SocketAddr>,
    /// File containing the machine token, or the word `retired` if all processes have certificates with roles.
    pub control_plane_token_file: PathBuf,
    /// Base domains for virtual-hosted-style requests (`bucket.<domain>`). Path-style requests always work.
    #[serde(default)]
    pub domains: Vec<String>,
    /// Base domains for bucket websites (`bucket.<domain>`). These can be subdomains of `domains`.
    #[serde(default)]
    pub website_domains: Vec<String>,
    /// Maximum number of connections from one IP address, up to three quarters of the total. Clients behind the same
    /// NAT or HTTP proxy share this limit.
    #[serde(default = "default_connections_per_source")]
    pub connections_per_source_max: usize,
    /// HTTPS listener for S3 clients.
    pub s3_tls: Option<S3Tls>,
    pub console: Option<ConsoleConfig>,
    /// Proxies that are trusted to report the client's address. Applies to both S3 listeners and the console.
    #[serde(default)]
    #[schemars(with = "TrustedProxiesConfig")]
    pub trusted_proxies: TrustedProxies,
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    /// Mutual TLS for the admin listener and for connections to cells and the control plane. If omitted, these use
    /// plain HTTP, which is intended for a single machine.
    pub tls: Option<TlsConfig>,
    /// Allow plain HTTP on non-loopback addresses when `[tls]` is omitted.
    #[serde(default)]
    pub plain_http: bool,
}

/// TLS for S3 clients.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Tls {
    /// Listen address for S3 requests over HTTPS.
    pub listen: SocketAddr,
    /// Certificates and their keys. The router presents the first one that matches the requested host name, or the
    /// first in the list if none matches. The ACME certificate is considered last.
    #[serde(default)]
    pub certificates: Vec<TlsFiles>,
    pub acme: Option<AcmeConfig>,
    /// Redirect plain HTTP requests to HTTPS, unless a trusted proxy reports that the client used TLS.
    #[serde(default)]
    pub redirect: bool,
    /// Offer HTTP/2 as well as HTTP/1.1. Many clients prefer it when it is available.
    #[serde(default)]
    pub http2: bool,
}

pub(crate) fn default_connections_per_source() -> usize {
    limits::CONNECTIONS_PER_SOURCE_MAX
}

pub(crate) fn check_connections_per_source(per_source: usize) -> Result<(), String> {
    let max_connections = limits::CONNECTIONS_MAX;
    if (1..=max_connections).contains(&per_source) {
        return Ok(());
    }
    Err(format!(
        "connections_per_source_max is {per_source}, but must be from 1 to {max_connections} (the highest \
         connection limit)"
    ))
}

/// Checks that `domains` contains only valid domains, and none that is also in `s3_domains`. `name` is the
/// configuration key, for error messages.
pub(crate) fn check_domains(name: &str, domains: &[String], s3_domains: &[String]) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    for domain in domains {
        if domain.is_empty() || !domain.bytes().all(is_allowed) {
            return Err(format!(
                "{name} contains {domain:?}, but a domain must consist of a-z, 0-9, '-' and '.', without a port"
            ));
        }
        if s3_domains.contains(domain) {
            return Err(format!("{domain:?} is in both domains and {name}; remove it from one of them"));
        }
    }

    Ok(())
}

/// A file that contains only the `[console]` table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsoleFile {
    console: ConsoleConfig,
}

impl Validate for ConsoleFile {
    fn validate(&self) -> Result<(), String> {
        self.console.validate()
    }
}

impl Config {
    /// Reads `NAME.toml`, and takes `[console]` from `NAME.console.toml` if only that file has it.
    ///
    /// Earlier releases wrote that separate file for local fleets.
    ///
    /// # Errors
    /// Fails if either file is unreadable or invalid.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        let mut config: Self = load(file)?;
        let console_file = file.with_extension("console.toml");
        let unreadable = |reason| ConfigError::Unreadable { file: console_file.clone(), reason };
        if config.console.is_none() && console_file.try_exists().map_err(unreadable)? {
            config.console = Some(load::<ConsoleFile>(&console_file)?.console);
            config.validate_console().map_err(|reason| ConfigError::Malformed { file: console_file, reason })?;
        }
        Ok(config)
    }

    fn validate_console(&self) -> Result<(), String> {
        let Some(console) = &self.console else { return Ok(()) };
        if console.tls && self.s3_tls.is_none() {
            return Err("console.tls is set, but there are no certificates; add [s3_tls]".into());
        }

        let s3_tls = self.s3_tls.as_ref().map(|tls| ("s3_tls.listen", tls.listen));
        for (name, address) in [("s3", self.s3), ("admin", self.admin)].into_iter().chain(s3_tls) {
            if address.port() != 0 && address.port() == console.listen.port() {
                return Err(format!("console.listen and {name} ({address}) must use different ports"));
            }
        }

        console.validate()
    }
}

impl DocumentedConfig for Config {
    const SAMPLES: &[&str] = &[bulkhead_service::with_common_tables!(
        r#"
data = "/var/lib/bulkhead/router"
s3 = "0.0.0.0:9000"
admin = "127.0.0.1:9001"
control_plane = ["127.0.0.1:9002"]
control_plane_token_file = "/etc/bulkhead/machine.token"
domains = ["s3.example.org"]
website_domains = ["web.example.org"]
connections_per_source_max = 1024
plain_http = false

[s3_tls]
listen = "0.0.0.0:443"
certificates = [{ certificate = "/etc/bulkhead/s3.crt", key = "/etc/bulkhead/s3.key" }]
redirect = false
http2 = false

[s3_tls.acme]
names = ["s3.example.org"]
account_zone = "accounts.example.org"
directory = "https://acme-v02.api.letsencrypt.org/directory"
account_key_file = "/etc/bulkhead/acme.key"
listen = "0.0.0.0:80"
ca_file = "/etc/ssl/certs/ca-certificates.crt"
paused = false

[s3_tls.acme.external_account]
key_id = "KEY-ID"
hmac_key_file = "/etc/bulkhead/acme-eab.key"

[console]
listen = "0.0.0.0:9009"
tls = true
plain_http = false
s3_url = "https://s3.example.org"
operator_networks = ["10.0.8.0/24"]
providers = [{ name = "Company", issuer = "https://id.example.org", client_id = "bulkhead" }]

[trusted_proxies]
x_forwarded_for = []
proxy_protocol = []
"#
    )];
}

impl Validate for Config {
    fn validate(&self) -> Result<(), String> {
        if self.control_plane.is_empty() {
            return Err("control_plane is empty; specify at least one address".into());
        }
        if self.s3 == self.admin && self.s3.port() != 0 {
            return Err(format!("s3 ({}) and admin ({}) must differ", self.s3, self.admin));
        }

        if let Some(tls) = &self.s3_tls {
            if tls.certificates.is_empty() && tls.acme.is_none() {
                return Err(
                    "s3_tls.certificates is empty; specify at least one certificate and its key, or add [s3_tls.acme]"
                        .into(),
                );
            }

            tls.acme.as_ref().map(AcmeConfig::validate).transpose()?;
            let conflict = [("s3", self.s3), ("admin", self.admin)].into_iter().find(|(_, other)| *other == tls.listen);
            if let Some((name, address)) = conflict.filter(|(_, address)| address.port() != 0) {
                return Err(format!("s3_tls.listen and {name} ({address}) must differ"));
            }
        }

        check_domains("domains", &self.domains, &[])?;
        check_domains("website_domains", &self.website_domains, &self.domains)?;
        check_connections_per_source(self.connections_per_source_max)?;
        self.validate_console()?;
        check_plain_http_allowed(self.tls.as_ref(), self.plain_http, &[("admin", self.admin)])?;
        self.telemetry.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_CONFIG: &str = r#"
        data = "/d/router"
        s3 = "127.0.0.1:9000"
        admin = "127.0.0.1:9001"
        control_plane = ["127.0.0.1:9002"]
        control_plane_token_file = "/d/router.token"
    "#;

    fn check(text: &str) -> Result<(), String> {
        toml::from_str::<Config>(text).map_err(|error| error.to_string()).and_then(|config| config.validate())
    }

    #[test]
    fn per_source_connection_limit_has_default_and_is_configurable() {
        let parse_limit = |text: &str| toml::from_str::<Config>(text).map(|config| config.connections_per_source_max);
        assert_eq!(parse_limit(VALID_CONFIG), Ok(limits::CONNECTIONS_PER_SOURCE_MAX));
        assert_eq!(parse_limit(&format!("connections_per_source_max = 8000\n{VALID_CONFIG}")), Ok(8_000));
    }

    #[test]
    fn invalid_config_is_rejected_with_reason() {
        assert_eq!(check(VALID_CONFIG), Ok(()));
        for (from, to, reason) in [
            ("[\"127.0.0.1:9002\"]", "[]", "control_plane is empty"),
            ("127.0.0.1:9001", "127.0.0.1:9000", "must differ"),
            ("127.0.0.1:9001", "0.0.0.0:9001", "admin is 0.0.0.0:9001, which other machines may reach"),
            ("control_plane_token_file", "domains = [\"localhost:9000\"]\ncontrol_plane_token_file", "without a port"),
            ("control_plane_token_file", "connections_per_source_max = 0\ncontrol_plane_token_file", "from 1 to 16384"),
            ("control_plane_token_file", "connections_per_source_max = 16385\ncontrol_plane_token_file", "is 16385"),
            ("control_plane_token_file", "nonsense = 1\ncontrol_plane_token_file", "unknown field"),
        ] {
            let error = check(&VALID_CONFIG.replace(from, to)).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn s3_tls_requires_own_port_and_certificate() {
        let tls = |listen: &str, certificates: &str| {
            check(&format!("{VALID_CONFIG}\n[s3_tls]\nlisten = \"{listen}\"\ncertificates = [{certificates}]\n"))
        };
        let certificate = r#"{ certificate = "c", key = "k" }"#;
        assert_eq!(tls("0.0.0.0:443", certificate), Ok(()));
        assert!(tls("0.0.0.0:443", "").is_err_and(|error| error.contains("certificates is empty")));
        assert!(tls("127.0.0.1:9000", certificate).is_err_and(|error| error.contains("must differ")));
    }

    #[test]
    fn mutual_tls_requires_all_files_and_rejects_unknown_keys() {
        let complete = format!("{VALID_CONFIG}\n[tls]\ncertificate = \"c\"\nkey = \"k\"\nca = \"a\"\n");
        assert_eq!(check(&complete), Ok(()));
        for (line, reason) in [("ca = \"a\"", "missing field `ca`"), ("key = \"k\"", "missing field `key`")] {
            let error = check(&complete.replace(line, "")).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }

        let error =
            check(&format!("{complete}verify = false\n")).expect_err("certificate verification cannot be disabled");
        assert!(error.contains("unknown field `verify`"), "{error}");
    }

    #[test]
    fn terraform_config_template_is_valid() {
        let template = include_str!("../../terraform/modules/router/config.toml.tftpl");
        let mut text = [template, include_str!("../../terraform/modules/machine/tls.toml")].concat();
        for (name, value) in [
            ("${ports.s3}", "9000"),
            ("${ports.admin}", "9001"),
            ("${control_plane}", r#"["10.64.33.10:9002"]"#),
            ("${domains}", r#"["s3.example.org"]"#),
            ("${website_domains}", r#"["web.example.org"]"#),
            ("${connections_per_source_max}", "2048"),
            ("@address@", "10.64.32.7"),
        ] {
            assert!(text.contains(name), "{name} is not in the template");
            text = text.replace(name, value);
        }

        assert_eq!(check(&text), Ok(()));
        assert!(
            toml::from_str::<Config>(&text).is_ok_and(|config| config.tls.is_some()),
            "the template must enable mutual TLS"
        );
    }
}
