//! Merges the host sections of a fleet file into the overrides that the hosts have.

use super::{
    certificates,
    host_files::{CurrentHosts, HostFiles},
    schema::{Acme, Console, FleetFile, Reference, SignOn, Tls},
    source::child,
    tables::{get, get_str, remove, set, set_default},
    test_copy,
};
use crate::{CliError, server_code::EndpointUrlTemplate};
use bulkhead_agent::overrides::apply_overrides;
use bulkhead_hosting::{host_config::OVERRIDE_FILES, process::path_to_string};
use bulkhead_model::IpNetwork;
use bulkhead_service::limits::{TLS_REREAD_PAUSE, TLS_REREADS_MAX};
use std::net::SocketAddr;
use toml::{Table, Value};

const HTTPS_PORT: u16 = 443;
const ACME_CHALLENGE_PORT: u16 = 80;
const CONSOLE_PORT: u16 = 9009;
const DEFAULT_ACME_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The keys that default to the routers' HTTPS URL.
pub const ENDPOINT_URL: &str = "control-plane.endpoint_url";
pub const CONSOLE_S3_URL: &str = "router.console.s3_url";

/// The key that `trusted_proxies` sets.
pub const HTTP_PROXIES: &str = "router.trusted_proxies.x_forwarded_for";

/// Returns the overrides that the hosts should have, by the kind of process.
pub fn merge(file: &FleetFile, files: &mut HostFiles<'_>) -> Result<Table, CliError> {
    let current = files.current;
    if file.first_host_key().is_none() {
        return Ok(current.overrides.clone());
    }

    let mut rereads_left = TLS_REREADS_MAX;
    loop {
        let mut merger = Merger { files, overrides: current.overrides.clone(), has_unusable_certificate: false };
        match merger.merge_sections(file) {
            // A renewal may have replaced only the certificate or the key so far.
            #[expect(clippy::disallowed_methods, reason = "the condition is polled, and the wait is bounded")]
            Err(_) if merger.has_unusable_certificate && rereads_left > 0 => std::thread::sleep(TLS_REREAD_PAUSE),
            result => return result.map(|()| merger.overrides),
        }
        rereads_left -= 1;
    }
}

fn domains(overrides: &Table, current: &CurrentHosts) -> Vec<String> {
    match get(overrides, "router.domains").and_then(Value::as_array) {
        Some(domains) => domains.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        None => current.initial_domains.clone(),
    }
}

/// Returns the URL of the routers' HTTPS listener at the first domain.
pub fn https_url(overrides: &Table, current: &CurrentHosts) -> Option<String> {
    let port = get_str(overrides, "router.s3_tls.listen")?.parse::<SocketAddr>().ok()?.port();
    let domain = domains(overrides, current).into_iter().next()?;
    Some(if port == HTTPS_PORT { format!("https://{domain}") } else { format!("https://{domain}:{port}") })
}

struct Merger<'a, 'b> {
    files: &'a mut HostFiles<'b>,
    overrides: Table,
    has_unusable_certificate: bool,
}

impl Merger<'_, '_> {
    fn merge_sections(&mut self, file: &FleetFile) -> Result<(), CliError> {
        self.remove_replaced_values(file);
        if let Some(hosts) = &file.hosts {
            self.merge_raw(hosts)?;
        }
        if let Some(domains) = &file.domains {
            self.merge_domains(domains)?;
        }
        if let Some(proxies) = &file.trusted_proxies {
            self.merge_trusted_proxies(proxies)?;
        }
        if let Some(tls) = &file.tls {
            self.merge_tls(tls)?;
        }
        if let Some(console) = &file.console {
            self.merge_console(console)?;
        }
        if let Some(sign_on) = &file.sign_on {
            self.merge_sign_on(sign_on)?;
        }

        test_copy::set_acme_pause(&mut self.overrides, self.files.current);
        self.merge_urls(file)
    }

    fn has(&self, path: &str) -> bool {
        get(&self.overrides, path).is_some()
    }

    fn set_if_present(&mut self, path: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            set(&mut self.overrides, path, value.into());
        }
    }

    fn set_file(&mut self, path: &str, keys: &[&str], reference: Option<&Reference>) -> Result<(), CliError> {
        let file = reference.map(|reference| self.files.add(keys, reference, path)).transpose()?;
        self.set_if_present(path, file);
        Ok(())
    }

    /// Sets the port of a listener, and keeps its address.
    fn set_port(&mut self, path: &str, port: Option<u16>, default_port: u16) {
        let current = get_str(&self.overrides, path).and_then(|address| address.parse::<SocketAddr>().ok());
        let mut address = current.unwrap_or(SocketAddr::new(self.files.current.wildcard_address, default_port));
        if port.is_some() || !self.has(path) {
            address.set_port(port.unwrap_or(default_port));
            set(&mut self.overrides, path, address.to_string().into());
        }
    }

    /// Removes the default URLs, which are computed again, and a source of certificates that `[tls]` replaces.
    fn remove_replaced_values(&mut self, file: &FleetFile) {
        let default_url = https_url(&self.overrides, self.files.current);
        for path in [ENDPOINT_URL, CONSOLE_S3_URL] {
            if get_str(&self.overrides, path) == default_url.as_deref() {
                remove(&mut self.overrides, path);
            }
        }

        let replaced_path = match file.tls.as_ref().map(|tls| (tls.certificate.is_some(), tls.acme.is_some())) {
            Some((true, false)) => "router.s3_tls.acme",
            Some((false, true)) => "router.s3_tls.certificates",
            Some(_) | None => return,
        };
        remove(&mut self.overrides, replaced_path);
    }

    fn merge_raw(&mut self, hosts: &Table) -> Result<(), CliError> {
        let source = self.files.source;
        let is_process = |name: &str| OVERRIDE_FILES.contains(&format!("{name}.toml").as_str());
        if let Some(paths) = hosts.get("remove") {
            let is_valid = |path: &String| path.split('.').next().is_some_and(is_process);
            let paths = paths.clone().try_into::<Vec<String>>().ok().filter(|paths| paths.iter().all(is_valid));
            let reason = r#"expected a list of keys such as ["router.trusted_proxies"]"#;
            for path in paths.ok_or_else(|| source.error(&["hosts", "remove"], reason))? {
                remove(&mut self.overrides, &path);
            }
        }

        for (process, table) in hosts.iter().filter(|(key, _)| key.as_str() != "remove") {
            let keys = ["hosts", process.as_str()];
            if !is_process(process) || !table.is_table() || Reference::from_value(table).is_some() {
                return Err(
                    source.error(&keys, "expected one of the tables router, cell, endpoint, worker, control-plane")
                );
            }

            let resolved = self.files.resolve(&keys, table, process)?;
            apply_overrides(&mut self.overrides, Table::from_iter([(process.clone(), resolved)]));
        }

        Ok(())
    }

    fn merge_domains(&mut self, domains: &[String]) -> Result<(), CliError> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
        if let Some(domain) = domains.iter().find(|domain| domain.is_empty() || !domain.bytes().all(is_allowed)) {
            let reason = format!("{domain:?} is not a domain; use a-z, 0-9, '-' and '.', without a scheme or a port");
            return Err(self.files.source.error(&["domains"], reason));
        }

        for path in ["router.domains", "cell.domains"] {
            set(&mut self.overrides, path, domains.to_vec().into());
        }
        Ok(())
    }

    fn merge_trusted_proxies(&mut self, proxies: &[String]) -> Result<(), CliError> {
        let is_allowed = |text: &str| IpNetwork::parse(text).is_some_and(|network| !network.is_considered_public());
        if let Some(proxy) = proxies.iter().find(|proxy| !is_allowed(proxy)) {
            let reason =
                format!("{proxy:?} is not an address, or a range such as 10.0.0.0/24 of at most /8 (/32 for IPv6)");
            return Err(self.files.source.error(&["trusted_proxies"], reason));
        }

        set(&mut self.overrides, HTTP_PROXIES, proxies.to_vec().into());
        Ok(())
    }

    fn merge_tls(&mut self, tls: &Tls) -> Result<(), CliError> {
        let source = self.files.source;
        if tls.enabled == Some(false) {
            remove(&mut self.overrides, "router.s3_tls");
            return Ok(());
        }
        if tls.port == Some(0) {
            return Err(source.error(&["tls", "port"], "expected a port from 1 to 65535"));
        }

        let is_new = !self.has("router.s3_tls");
        self.set_if_present("router.s3_tls.redirect", tls.redirect.or(is_new.then_some(true)));
        self.set_port("router.s3_tls.listen", tls.port, HTTPS_PORT);

        match (&tls.certificate, &tls.key) {
            (Some(certificate), Some(key)) => {
                let mut pair = Table::new();
                for (name, reference) in [("certificate", certificate), ("key", key)] {
                    let purpose = format!("router.s3_tls.certificates.0.{name}");
                    pair.insert(name.to_owned(), self.files.add(&["tls", name], reference, &purpose)?.into());
                }
                set(&mut self.overrides, "router.s3_tls.certificates", Value::Array(vec![Value::Table(pair)]));
            }
            (None, None) => {}
            (Some(_), None) | (None, Some(_)) => return Err(source.error(&["tls"], "specify both certificate and key")),
        }

        if let Some(acme) = &tls.acme {
            self.merge_acme(acme)?;
        }
        if !self.has("router.s3_tls.certificates") && !self.has("router.s3_tls.acme") {
            return Err(source.error(&["tls"], "specify certificate and key, or add [tls.acme]"));
        }
        Ok(())
    }

    fn merge_acme(&mut self, acme: &Acme) -> Result<(), CliError> {
        let source = self.files.source;
        let current = self.files.current;
        let all_domains = domains(&self.overrides, current);
        let needs_names = !self.has("router.s3_tls.acme.names") || all_domains != domains(&current.overrides, current);
        let names = acme.names.clone().or(needs_names.then_some(all_domains));
        if names.as_ref().is_some_and(Vec::is_empty) {
            return Err(source.error(&["tls", "acme"], "specify names, or set domains at the top of the file"));
        }
        if acme.key_id.is_some() != acme.hmac_key.is_some() {
            return Err(source.error(&["tls", "acme"], "specify both key_id and hmac_key"));
        }

        self.set_if_present("router.s3_tls.acme.names", names);
        self.set_if_present("router.s3_tls.acme.directory", acme.directory.clone());
        self.set_if_present("router.s3_tls.acme.external_account.key_id", acme.key_id.clone());
        self.set_port("router.s3_tls.acme.listen", None, ACME_CHALLENGE_PORT);

        let account_key_file = path_to_string(&current.summary.files_dir.with_file_name("acme.key"));
        set_default(&mut self.overrides, "router.s3_tls.acme.account_key_file", account_key_file.into());
        set_default(&mut self.overrides, "router.s3_tls.acme.directory", DEFAULT_ACME_DIRECTORY.into());

        self.set_file("router.s3_tls.acme.ca_file", &["tls", "acme", "ca"], acme.ca.as_ref())?;
        let hmac_key_path = "router.s3_tls.acme.external_account.hmac_key_file";
        self.set_file(hmac_key_path, &["tls", "acme", "hmac_key"], acme.hmac_key.as_ref())
    }

    fn merge_console(&mut self, console: &Console) -> Result<(), CliError> {
        let source = self.files.source;
        if console.enabled == Some(false) {
            remove(&mut self.overrides, "router.console");
            return Ok(());
        }
        if console.port == Some(0) {
            return Err(source.error(&["console", "port"], "expected a port from 1 to 65535"));
        }
        if let Some(network) = console.operator_networks.iter().flatten().find(|text| IpNetwork::parse(text).is_none())
        {
            let reason = format!("{network:?} is not an address or a range such as 10.0.8.0/24");
            return Err(source.error(&["console", "operator_networks"], reason));
        }

        if !self.has("router.console.plain_http") {
            set_default(&mut self.overrides, "router.console.tls", true.into());
        }
        self.set_port("router.console.listen", console.port, CONSOLE_PORT);
        self.set_if_present(CONSOLE_S3_URL, console.s3_url.clone());
        self.set_if_present("router.console.operator_networks", console.operator_networks.clone());
        Ok(())
    }

    fn merge_sign_on(&mut self, sign_on: &SignOn) -> Result<(), CliError> {
        let source = self.files.source;
        if sign_on.enabled == Some(false) {
            remove(&mut self.overrides, "router.console.providers");
            remove(&mut self.overrides, "control-plane.sso");
            return Ok(());
        }

        if let Some(providers) = &sign_on.providers {
            let keys = ["sign_on", "providers"];
            if !self.has("router.console") {
                return Err(source.error(&keys, "people sign in through the console; add [console]"));
            }

            let mut entries = Vec::new();
            for provider in providers {
                let mut entry = Table::try_from(provider).expect("plain data with string keys");
                if let Some(secret) = entry.remove("client_secret") {
                    entry.insert("client_secret_file".to_owned(), secret);
                }
                entries.push(Value::Table(entry));
            }

            let resolved = self.files.resolve(&keys, &Value::Array(entries), "router.console.providers")?;
            set(&mut self.overrides, "router.console.providers", resolved);
        }

        if let Some(operators) = &sign_on.operators {
            let is_role = |role: &str| ["read-only", "operator", "admin"].contains(&role);
            if let Some((group, _)) = operators.roles.iter().find(|(_, role)| !is_role(role)) {
                let keys = ["sign_on", "operators", "roles", group.as_str()];
                return Err(source.error(&keys, "expected read-only, operator or admin"));
            }

            // `roles` is replaced as a whole, so that a group that is left out loses its role.
            for (key, value) in Table::try_from(operators).expect("plain data with string keys") {
                set(&mut self.overrides, &format!("control-plane.sso.{key}"), value);
            }
        }

        Ok(())
    }

    /// Sets the URLs that clients are told to use, after checking that TLS will work at them.
    fn merge_urls(&mut self, file: &FleetFile) -> Result<(), CliError> {
        let source = self.files.source;
        if get(&self.overrides, "router.console.tls") == Some(&Value::Boolean(true)) && !self.has("router.s3_tls") {
            let key = if file.console.is_some() { "console" } else { file.first_host_key().unwrap_or_default() };
            return Err(source.error(&[key], "the console requires TLS; set up [tls], or disable [console]"));
        }

        if let Some(url) = &file.endpoint_url {
            EndpointUrlTemplate::try_from(url.clone()).map_err(|reason| source.error(&["endpoint_url"], reason))?;
            set(&mut self.overrides, ENDPOINT_URL, url.clone().into());
        }

        let domain = domains(&self.overrides, self.files.current).into_iter().next().unwrap_or_default();
        let is_covered = self.check_certificates(file, &domain);
        self.has_unusable_certificate = is_covered.is_err();
        let is_covered = is_covered?;
        let Some(url) = https_url(&self.overrides, self.files.current) else { return Ok(()) };
        let has_other_endpoint = self.has(ENDPOINT_URL) || self.has("control-plane.dns.name_servers");
        if !is_covered && !has_other_endpoint {
            let key = if file.tls.is_some() { "tls" } else { file.first_host_key().unwrap_or_default() };
            let reason = format!("no certificate covers {domain}; use one that does, or set endpoint_url");
            return Err(source.error(&[key], reason));
        }

        if !has_other_endpoint {
            set(&mut self.overrides, ENDPOINT_URL, url.clone().into());
        }
        if is_covered && self.has("router.console") {
            set_default(&mut self.overrides, CONSOLE_S3_URL, url.into());
        }
        Ok(())
    }

    /// Checks each certificate against its key. Returns false only if it is certain that none covers the domain.
    fn check_certificates(&self, file: &FleetFile, domain: &str) -> Result<bool, CliError> {
        let acme_names = get(&self.overrides, "router.s3_tls.acme.names").and_then(Value::as_array);
        let mut is_covered = acme_names.is_some_and(|names| names.iter().any(|name| name.as_str() == Some(domain)));

        let pairs = get(&self.overrides, "router.s3_tls.certificates").and_then(Value::as_array);
        for (index, pair) in pairs.into_iter().flatten().enumerate() {
            let content = |name: &str| self.files.content_at(pair.get(name)?.as_str()?);
            let certificate = content("certificate");
            is_covered |= certificate.as_ref().is_none_or(|certificate| certificates::covers(certificate, domain));

            if let Some((certificate, key)) = certificate.zip(content("key"))
                && let Err((name, reason)) = certificates::check_pair(&certificate, &key)
            {
                let index = index.to_string();
                let raw_keys = ["hosts", "router", "s3_tls", "certificates", index.as_str()];
                let keys = if file.tls.is_some() { vec!["tls", name] } else { child(&raw_keys, &[name]) };
                return Err(self.files.source.error(&keys, reason));
            }
        }

        Ok(is_covered)
    }
}
