//! Converts the hosts' configuration into the sections of a fleet file. It is the inverse of [`super::overrides`].

use super::{
    host_files::CurrentHosts,
    overrides::{CONSOLE_S3_URL, ENDPOINT_URL, HTTP_PROXIES, https_url},
    schema::{Console, FleetFile, Reference, SignOn, Tls},
    tables::{get, get_str, remove},
};
use crate::CliError;
use bulkhead_agent::overrides::{Overrides, apply_overrides};
use bulkhead_hosting::host_config::OVERRIDE_FILES;
use serde::de::DeserializeOwned;
use std::{net::SocketAddr, path::Path};
use toml::{Table, Value};

/// The directory of a host's own override files.
pub const LOCAL_DIR: &str = "/etc/bulkhead/host.d";
/// The keys whose files are the same on all hosts, besides those of certificates for S3 clients.
const SHARED_FILE_KEYS: [&str; 6] =
    ["account_key_file", "ca_file", "client_secret_file", "hmac_key_file", "otlp_ca_file", "otlp_headers_file"];

/// Returns the overrides in a host's own files, with references to the certificates and secrets that they name.
pub fn local_overrides(current: &CurrentHosts, dir: &Path) -> Result<Table, CliError> {
    let reader = Overrides { fleet_dir: dir.to_owned(), local_dir: dir.to_owned() };
    let mut overrides = Table::new();
    for name in OVERRIDE_FILES {
        if let Some((table, _)) = reader.read(name)? {
            overrides.insert(name.trim_end_matches(".toml").to_owned(), Value::Table(table));
        }
    }

    let host_data_dir = current.summary.files_dir.parent().unwrap_or(Path::new("/"));
    replace_paths(&mut overrides, "", &|parent_key, key, path| {
        let is_shared = parent_key == "certificates" || SHARED_FILE_KEYS.contains(&key);
        (is_shared && !Path::new(path).starts_with(host_data_dir)).then(|| Reference::File(path.to_owned()))
    });
    Ok(overrides)
}

/// Returns the reference for a string. The arguments are the key of its table, its own key, and the string.
type ToReference<'a> = &'a dyn Fn(&str, &str, &str) -> Option<Reference>;

fn replace_paths(table: &mut Table, parent_key: &str, to_reference: ToReference<'_>) {
    for (key, value) in table.iter_mut() {
        if let Some(reference) = value.as_str().and_then(|path| to_reference(parent_key, key, path)) {
            *value = reference.into();
        } else if let Some(inner) = value.as_table_mut() {
            replace_paths(inner, key, to_reference);
        } else if let Some(items) = value.as_array_mut() {
            for inner in items.iter_mut().filter_map(Value::as_table_mut) {
                replace_paths(inner, key, to_reference);
            }
        }
    }
}

/// Returns a file with only the host sections. Whatever has no section of its own goes into `[hosts]`.
pub fn export(current: &CurrentHosts, local_overrides: Table) -> FleetFile {
    let mut overrides = current.overrides.clone();
    apply_overrides(&mut overrides, local_overrides);
    replace_paths(&mut overrides, "", &|_, _, path| current.stored_name(path).map(Reference::Stored));

    let default_url = https_url(&overrides, current);
    for path in [ENDPOINT_URL, CONSOLE_S3_URL] {
        if get_str(&overrides, path) == default_url.as_deref() {
            remove(&mut overrides, path);
        }
    }

    let mut domains = None;
    if get(&overrides, "router.domains") == get(&overrides, "cell.domains") {
        remove(&mut overrides, "cell.domains");
        domains = take(&mut overrides, "router.domains");
    }

    let endpoint_url = take(&mut overrides, ENDPOINT_URL);
    let trusted_proxies = take(&mut overrides, HTTP_PROXIES);
    let tls = take_tls(&mut overrides, current);
    let providers = take(&mut overrides, "router.console.providers");
    let operators = take(&mut overrides, "control-plane.sso");
    let console = take_console(&mut overrides, current);

    let sign_on = SignOn { enabled: None, providers, operators };
    let sign_on = Some(sign_on).filter(|sign_on| sign_on.providers.is_some() || sign_on.operators.is_some());
    let hosts = Some(overrides).filter(|overrides| !overrides.is_empty());
    FleetFile { domains, endpoint_url, trusted_proxies, tls, console, sign_on, hosts, ..FleetFile::default() }
}

/// Removes and returns a value if it has the expected form.
fn take<T: DeserializeOwned>(overrides: &mut Table, path: &str) -> Option<T> {
    let value = get(overrides, path)?.clone().try_into::<T>().ok()?;
    remove(overrides, path);
    Some(value)
}

/// Returns the port of a listener that accepts connections on all interfaces.
fn wildcard_port(overrides: &Table, path: &str, current: &CurrentHosts) -> Option<u16> {
    let address = get_str(overrides, path)?.parse::<SocketAddr>().ok()?;
    (address.ip() == current.wildcard_address).then_some(address.port())
}

fn take_tls(overrides: &mut Table, current: &CurrentHosts) -> Option<Tls> {
    let port = wildcard_port(overrides, "router.s3_tls.listen", current)?;
    let redirect = get(overrides, "router.s3_tls.redirect")?.as_bool()?;
    let [pair] = get(overrides, "router.s3_tls.certificates")?.as_array()?.as_slice() else { return None };
    let certificate = Reference::from_value(pair.get("certificate")?)?;
    let key = Reference::from_value(pair.get("key")?)?;

    for name in ["listen", "redirect", "certificates"] {
        remove(overrides, &format!("router.s3_tls.{name}"));
    }
    Some(Tls {
        certificate: Some(certificate),
        key: Some(key),
        port: Some(port),
        redirect: Some(redirect),
        ..Tls::default()
    })
}

fn take_console(overrides: &mut Table, current: &CurrentHosts) -> Option<Console> {
    let port = wildcard_port(overrides, "router.console.listen", current)?;
    if !get(overrides, "router.console.tls")?.as_bool()? || get(overrides, "router.console.plain_http").is_some() {
        return None;
    }

    remove(overrides, "router.console.listen");
    remove(overrides, "router.console.tls");
    Some(Console {
        enabled: None,
        port: Some(port),
        s3_url: take(overrides, CONSOLE_S3_URL),
        operator_networks: take(overrides, "router.console.operator_networks"),
    })
}
