//! Derives the cell endpoint of a host's node from the routers' settings and the operator's `endpoint.toml`.
//!
//! Unless the operator asks for it, an endpoint is never more exposed than the routers: it uses the same listen
//! addresses, certificates and redirect, and stays off where those are unknown or cannot be used.

use super::configs::{Configs, overlay, read_table};
use bulkhead_hosting::{
    error::HostError,
    files::to_toml,
    home::Home,
    process::text,
    wire::{ROUTER, ports},
};
use std::{net::SocketAddr, path::Path};
use toml::{Table, Value};

/// The operator's file in the directory of overrides.
pub const OVERRIDES: &str = "endpoint.toml";
const ROUTER_CONFIG: &str = "router.toml";

#[derive(Debug, PartialEq, Eq)]
pub enum DesiredEndpoint {
    /// The text of the node's endpoint file.
    On(String),
    Off,
    /// The routers' settings are not known at the moment.
    Unchanged,
}

/// Whether this host's router serves only plain HTTP, on all addresses. `None` if its configuration cannot be read.
pub fn router_is_unrestricted(home: &Home) -> Option<bool> {
    read_table(&home.file(ROUTER_CONFIG)).ok()?.as_ref().map(is_unrestricted)
}

impl Configs<'_> {
    /// # Errors
    /// When a file cannot be read or parsed.
    pub fn endpoint(&self) -> Result<DesiredEndpoint, HostError> {
        let file = self.overrides.join(OVERRIDES);
        let mut overrides = read_table(&file)?.unwrap_or_default();
        let is_forced = match overrides.remove("enabled") {
            None if self.identity.opens_endpoint => false,
            Some(Value::Boolean(true)) => true,
            None | Some(Value::Boolean(false)) => return Ok(DesiredEndpoint::Off),
            Some(_) => return Err(HostError::Invalid { file, why: "enabled must be true or false".into() }),
        };
        let Some(router) = self.router_settings()? else { return Ok(DesiredEndpoint::Unchanged) };
        let mut endpoint = self.inherit(&router);
        overlay(&mut endpoint, overrides);
        if !is_forced {
            // The operator may have put the routers' overrides only on the hosts that run one.
            let is_informed = self.orders.router || !is_unrestricted(&router);
            match is_informed.then_some(true).or(self.orders.routers_are_unrestricted) {
                Some(true) if is_usable(&endpoint, &router) => {}
                Some(_) => return Ok(DesiredEndpoint::Off),
                None => return Ok(DesiredEndpoint::Unchanged),
            }
        }
        let config = to_toml(&Table::from_iter([("endpoint".into(), endpoint.into())]));
        Ok(DesiredEndpoint::On(format!("# Written by bulkhead-host. Make changes in {}.\n{config}", file.display())))
    }

    /// Prefers the configuration that the host's router was started with, because the router has validated it.
    fn router_settings(&self) -> Result<Option<Table>, HostError> {
        if self.orders.router {
            return read_table(&self.home.file(ROUTER_CONFIG));
        }
        let mut router = read_table(&self.overrides.join(ROUTER_CONFIG))?.unwrap_or_default();
        router.entry("s3").or_insert_with(|| self.any(ports::S3).to_string().into());
        Ok(Some(router))
    }

    fn inherit(&self, router: &Table) -> Table {
        let mut endpoint = select(router, &["website_domains", "connections_per_source_max", "trusted_proxies"]);
        endpoint.extend(listen_on(router.get("s3"), ports::ENDPOINT));
        if let Some(Value::Table(s3_tls)) = router.get("s3_tls") {
            let mut tls = select(s3_tls, &["redirect", "http2"]);
            tls.extend(listen_on(s3_tls.get("listen"), ports::ENDPOINT_TLS));
            let mut certificates = s3_tls.get("certificates").and_then(Value::as_array).cloned().unwrap_or_default();
            if !self.orders.router {
                // The files may have been copied only to the routers' hosts. The node reports any other error.
                let is_missing = |file: &str| matches!(Path::new(file).try_exists(), Ok(false));
                certificates.retain(|files| !files.get("key").and_then(Value::as_str).is_some_and(is_missing));
            } else if s3_tls.contains_key("acme") {
                let data =
                    router.get("data").and_then(Value::as_str).map_or_else(|| self.home.file(ROUTER), Into::into);
                let files = ["certificate", "key"].map(|key| (key.into(), text(&data.join("acme.pem")).into()));
                certificates.push(Table::from_iter(files).into());
            }
            tls.insert("certificates".into(), certificates.into());
            // Clients are directed to the HTTPS listener. The plain one may be restricted to the loopback interface.
            let bound = address(tls.get("listen")).map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
            endpoint.insert("advertise".into(), bound.unwrap_or(self.identity.address).to_string().into());
            endpoint.insert("tls".into(), tls.into());
        }
        endpoint
    }
}

fn is_unrestricted(router: &Table) -> bool {
    !router.contains_key("s3_tls") && address(router.get("s3")).is_some_and(|s3| s3.ip().is_unspecified())
}

/// Whether clients could use the endpoint, and it would not take a port from the router.
fn is_usable(endpoint: &Table, router: &Table) -> bool {
    let tls = endpoint.get("tls");
    let own: Vec<_> = [endpoint.get("listen"), field(tls, "listen")].into_iter().filter_map(address).collect();
    let tables = [router.get("s3_tls"), router.get("console"), field(router.get("s3_tls"), "acme")];
    let mut taken =
        tables.map(|table| field(table, "listen")).into_iter().chain([router.get("s3")]).filter_map(address);
    let lacks_certificate = field(tls, "certificates").and_then(Value::as_array).is_some_and(Vec::is_empty);
    !lacks_certificate
        && own.iter().any(|listen| !listen.ip().is_loopback())
        && !taken.any(|taken| own.iter().any(|listen| listen.port() == taken.port()))
}

fn select(table: &Table, keys: &[&str]) -> Table {
    keys.iter().filter_map(|key| Some(((*key).to_owned(), table.get(*key)?.clone()))).collect()
}

fn field<'a>(table: Option<&'a Value>, key: &str) -> Option<&'a Value> {
    table?.get(key)
}

fn address(value: Option<&Value>) -> Option<SocketAddr> {
    value?.as_str()?.parse().ok()
}

/// A `listen` entry with the IP address of a router's listener and another port.
fn listen_on(router: Option<&Value>, port: u16) -> Option<(String, Value)> {
    Some(("listen".into(), SocketAddr::new(address(router)?.ip(), port).to_string().into()))
}
