//! Derives the cell endpoint of a host's node (the listeners to which clients connect directly) from the routers'
//! settings and the operator's `endpoint.toml`.
//!
//! Unless the operator configures otherwise, an endpoint is never more exposed than the routers. It uses the same
//! listen addresses, TLS certificates and HTTPS redirect, and it stays disabled if those are unknown or cannot be used.

use super::{
    configs::ConfigGenerator,
    overrides::{apply_overrides, read_table},
};
use bulkhead_hosting::{
    error::HostError,
    files::to_toml,
    host_dir::HostDir,
    process::path_to_string,
    protocol::{ROUTER_PROCESS, ports},
};
use std::{net::SocketAddr, path::Path};
use toml::{Table, Value};

/// The name of the file in which the operator overrides the endpoint's settings. It is in the overrides directory.
pub const OVERRIDES_FILE: &str = "endpoint.toml";
const ROUTER_CONFIG: &str = "router.toml";

#[derive(Debug, PartialEq, Eq)]
pub enum DesiredEndpoint {
    /// The endpoint is enabled. Holds the text of the node's endpoint configuration file.
    On(String),
    Off,
    /// The routers' settings are not known at the moment, so the endpoint stays as it is.
    Unchanged,
}

/// Whether this host's router serves only plain HTTP, on all addresses. `None` if its configuration cannot be read.
pub fn router_serves_only_plain_http(host_dir: &HostDir) -> Option<bool> {
    read_table(&host_dir.file_path(ROUTER_CONFIG)).ok()?.as_ref().map(is_plain_http_on_all_addresses)
}

impl ConfigGenerator<'_> {
    /// Computes the desired endpoint of a node. The operator's ports apply only to slot 0, which is the first cell's.
    ///
    /// # Errors
    /// Fails if a file cannot be read or parsed.
    pub fn endpoint(&self, slot: u8) -> Result<DesiredEndpoint, HostError> {
        let file = self.overrides.local_dir.join(OVERRIDES_FILE);
        let mut overrides = self.overrides.read_or_empty(OVERRIDES_FILE)?;
        let is_explicitly_enabled = match overrides.remove("enabled") {
            None if self.identity.serves_cell_endpoint => false,
            Some(Value::Boolean(true)) => true,
            None | Some(Value::Boolean(false)) => return Ok(DesiredEndpoint::Off),
            Some(_) => return Err(HostError::InvalidFile { file, reason: "enabled must be true or false".into() }),
        };

        let Some(router_config) = self.router_settings()? else { return Ok(DesiredEndpoint::Unchanged) };
        let mut endpoint = self.inherit_from_router(&router_config);
        apply_overrides(&mut endpoint, overrides);
        if slot > 0 {
            set_ports(&mut endpoint, ports::of_endpoint(slot));
        }

        if !is_explicitly_enabled {
            // On a host without a router, the local settings may be mere defaults, because the operator may have put
            // the routers' override file only on hosts that run a router. So if the local settings specify plain HTTP
            // on all addresses, use them only if the control plane reports that the routers do the same.
            let are_local_settings_reliable =
                self.desired_state.runs_router || !is_plain_http_on_all_addresses(&router_config);
            match are_local_settings_reliable.then_some(true).or(self.desired_state.routers_serve_only_plain_http) {
                Some(true) if is_usable(&endpoint, &router_config) => {}
                Some(_) => return Ok(DesiredEndpoint::Off),
                None => return Ok(DesiredEndpoint::Unchanged),
            }
        }

        let config = to_toml(&Table::from_iter([("endpoint".into(), endpoint.into())]));
        Ok(DesiredEndpoint::On(format!("# Written by bulkhead-host. Make changes in {}.\n{config}", file.display())))
    }

    /// Fails if this host's router is about to start for the first time without any overrides, although the other
    /// routers use TLS or specific addresses. It would accept over plain HTTP the requests that they refuse.
    pub fn check_router_is_configured(&self) -> Result<(), HostError> {
        let config_file = self.host_dir.file_path(ROUTER_CONFIG);
        if self.desired_state.routers_serve_only_plain_http != Some(false)
            || self.overrides.read(ROUTER_CONFIG)?.is_some()
            || !matches!(config_file.try_exists(), Ok(false))
        {
            return Ok(());
        }

        Err(HostError::Unconfigured(format!(
            "not started, because the other routers use TLS or specific addresses and this one would not. Run `bulkhead \
             export > fleet.toml` and `bulkhead apply fleet.toml` on one of their hosts, or create {} here",
            self.overrides.local_dir.join(ROUTER_CONFIG).display()
        )))
    }

    /// Returns the routers' settings. Prefers the configuration that the host's router was started with, because the
    /// router has validated it.
    fn router_settings(&self) -> Result<Option<Table>, HostError> {
        if self.desired_state.runs_router {
            return read_table(&self.host_dir.file_path(ROUTER_CONFIG));
        }
        let mut router_config = self.overrides.read_or_empty(ROUTER_CONFIG)?;
        router_config.entry("s3").or_insert_with(|| self.wildcard_address(ports::ROUTER_S3).to_string().into());
        Ok(Some(router_config))
    }

    fn inherit_from_router(&self, router_config: &Table) -> Table {
        let mut endpoint =
            copy_keys(router_config, &["website_domains", "connections_per_source_max", "trusted_proxies"]);
        endpoint.extend(listen_entry(router_config.get("s3"), ports::CELL_ENDPOINT));
        if let Some(Value::Table(s3_tls)) = router_config.get("s3_tls") {
            let mut tls = copy_keys(s3_tls, &["redirect", "http2"]);
            tls.extend(listen_entry(s3_tls.get("listen"), ports::CELL_ENDPOINT_TLS));
            let mut certificates = s3_tls.get("certificates").and_then(Value::as_array).cloned().unwrap_or_default();
            if !self.desired_state.runs_router {
                // Drop TLS certificates whose key file is missing on this host, because the files may have been copied
                // only to the routers' hosts. The node itself reports any other problem with a certificate.
                let is_missing = |file: &str| matches!(Path::new(file).try_exists(), Ok(false));
                certificates.retain(|files| !files.get("key").and_then(Value::as_str).is_some_and(is_missing));
            } else if s3_tls.contains_key("acme") {
                let router_data_dir = router_config
                    .get("data")
                    .and_then(Value::as_str)
                    .map_or_else(|| self.host_dir.file_path(ROUTER_PROCESS), Into::into);
                let files = ["certificate", "key"]
                    .map(|key| (key.into(), path_to_string(&router_data_dir.join("acme.pem")).into()));
                certificates.push(Table::from_iter(files).into());
            }

            tls.insert("certificates".into(), certificates.into());
            if field(s3_tls.get("acme"), "account_zone").is_some() {
                tls.insert("account_certificate".into(), true.into());
            }

            // Advertise the address of the HTTPS listener, because the plain one may be restricted to the loopback
            // interface.
            let bound_ip = parse_address(tls.get("listen")).map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
            endpoint.insert("advertise".into(), bound_ip.unwrap_or(self.identity.address).to_string().into());
            endpoint.insert("tls".into(), tls.into());
        }

        endpoint
    }
}

fn set_ports(endpoint: &mut Table, [http_port, https_port]: [u16; 2]) {
    endpoint.extend(listen_entry(endpoint.get("listen"), http_port));
    if let Some(Value::Table(tls)) = endpoint.get_mut("tls") {
        tls.extend(listen_entry(tls.get("listen"), https_port));
    }
}

fn is_plain_http_on_all_addresses(router_config: &Table) -> bool {
    !router_config.contains_key("s3_tls")
        && parse_address(router_config.get("s3")).is_some_and(|s3| s3.ip().is_unspecified())
}

/// Returns whether clients could use the endpoint and its ports do not conflict with the router's.
fn is_usable(endpoint: &Table, router_config: &Table) -> bool {
    let tls = endpoint.get("tls");
    let listen_addresses: Vec<_> =
        [endpoint.get("listen"), field(tls, "listen")].into_iter().filter_map(parse_address).collect();
    let listener_tables =
        [router_config.get("s3_tls"), router_config.get("console"), field(router_config.get("s3_tls"), "acme")];
    let mut router_addresses = listener_tables
        .map(|table| field(table, "listen"))
        .into_iter()
        .chain([router_config.get("s3")])
        .filter_map(parse_address);
    let is_missing_certificate = field(tls, "certificates").and_then(Value::as_array).is_some_and(Vec::is_empty)
        && field(tls, "account_certificate") != Some(&Value::Boolean(true));
    !is_missing_certificate
        && listen_addresses.iter().any(|listen| !listen.ip().is_loopback())
        && !router_addresses
            .any(|router_address| listen_addresses.iter().any(|listen| listen.port() == router_address.port()))
}

fn copy_keys(table: &Table, keys: &[&str]) -> Table {
    keys.iter().filter_map(|key| Some(((*key).to_owned(), table.get(*key)?.clone()))).collect()
}

fn field<'a>(table: Option<&'a Value>, key: &str) -> Option<&'a Value> {
    table?.get(key)
}

fn parse_address(value: Option<&Value>) -> Option<SocketAddr> {
    value?.as_str()?.parse().ok()
}

/// A `listen` entry with the IP address of a router's listener and another port.
fn listen_entry(router_listener: Option<&Value>, port: u16) -> Option<(String, Value)> {
    Some(("listen".into(), SocketAddr::new(parse_address(router_listener)?.ip(), port).to_string().into()))
}
