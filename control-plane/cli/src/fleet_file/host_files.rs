//! The configuration that hosts have, and the certificates and secrets that a fleet file adds to it.

use super::{
    schema::Reference,
    source::{self, Source, child},
    test_copy,
};
use crate::{
    CliError, Connection, GlobalOptions,
    endpoints::{
        cells,
        host_config::{self, HostConfigSummary, file_digest},
    },
};
use bulkhead_hosting::{
    host_config::{DIR_NAME, HostFile, Recipients},
    host_dir::{self, HostDir},
    process::path_to_string,
    protocol::Secret,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};
use toml::{Table, Value};

/// The current configuration of a fleet's hosts.
pub struct CurrentHosts {
    pub summary: HostConfigSummary,
    /// The stored overrides, by the kind of process.
    pub overrides: Table,
    /// This machine's directory, if it is one of the hosts.
    pub host_dir: Option<HostDir>,
    /// The domains that the hosts use unless they are overridden. Known only on a host.
    pub initial_domains: Vec<String>,
    /// The address of listeners that accept connections on all interfaces.
    pub wildcard_address: IpAddr,
    pub is_test_copy: bool,
}

impl CurrentHosts {
    pub fn unconfigured() -> Self {
        let summary = HostConfigSummary {
            changed_at: None,
            overrides: BTreeMap::new(),
            files_dir: Path::new(host_dir::DEFAULT_DIR).join(DIR_NAME),
            file_digests: BTreeMap::new(),
            earlier_key_digests: BTreeMap::new(),
        };
        let wildcard_address = Ipv4Addr::UNSPECIFIED.into();
        Self {
            summary,
            overrides: Table::new(),
            host_dir: None,
            initial_domains: Vec::new(),
            wildcard_address,
            is_test_copy: false,
        }
    }

    /// Returns `None` if the fleet does not run on hosts.
    pub async fn fetch(api: &Connection, options: &GlobalOptions) -> Result<Option<Self>, CliError> {
        if !api.call(cells::PROVISIONER).await?.has_hosts {
            return Ok(None);
        }

        let summary = api.call(host_config::SHOW).await?;
        let is_test_copy = test_copy::is_test_copy(api).await?;
        let mut current = Self { summary, is_test_copy, ..Self::unconfigured() };
        for (name, text) in &current.summary.overrides {
            let table = text.parse::<Table>().map_err(|error| CliError::Failed(format!("stored {name}: {error}")))?;
            current.overrides.insert(name.trim_end_matches(".toml").to_owned(), Value::Table(table));
        }

        let host_dir = HostDir::new(&options.data)?;
        if let Some(identity) = host_dir.load_identity()? {
            if identity.address.is_ipv6() {
                current.wildcard_address = Ipv6Addr::UNSPECIFIED.into();
            }
            current.initial_domains = identity.domains;
            current.host_dir = Some(host_dir);
        }

        Ok(Some(current))
    }

    /// Returns the path at which hosts keep a file.
    pub fn path_of(&self, name: &str) -> String {
        path_to_string(&self.summary.files_dir.join(name))
    }

    /// Returns the name of the stored file that has this path.
    pub fn stored_name(&self, path: &str) -> Option<String> {
        self.summary.file_digests.keys().find(|name| self.path_of(name) == path).cloned()
    }
}

/// Collects the files to which a fleet file refers.
pub struct HostFiles<'a> {
    pub source: &'a Source,
    pub current: &'a CurrentHosts,
    files: BTreeMap<String, HostFile>,
    kept_names: BTreeSet<String>,
}

impl<'a> HostFiles<'a> {
    pub fn new(source: &'a Source, current: &'a CurrentHosts) -> Self {
        Self { source, current, files: BTreeMap::new(), kept_names: BTreeSet::new() }
    }

    /// Adds a file with this exact name, and returns its path on the hosts.
    pub fn insert(&mut self, name: &str, content: String, recipients: Recipients) -> String {
        self.files.insert(name.to_owned(), HostFile { content: Secret(content), recipients });
        self.current.path_of(name)
    }

    /// Adds the file that `keys` refers to, and returns its path on the hosts. `purpose` is the path of the key that
    /// uses it in the hosts' configuration.
    ///
    /// Certificates keep their names, because processes reload them. The name of any other file depends on its content,
    /// so that a change restarts the process.
    pub fn add(&mut self, keys: &[&str], reference: &Reference, purpose: &str) -> Result<String, CliError> {
        if let Reference::Stored(name) = reference {
            if !self.current.summary.file_digests.contains_key(name) {
                let reason = format!("the fleet has no stored file {name:?}; use `file` or `env` instead");
                return Err(self.source.error(keys, reason));
            }
            self.kept_names.insert(name.clone());
            return self.check_not_replaced(keys, name);
        }

        let is_certificate = purpose.contains(".certificates.");
        let recipients = match purpose.split('.').next() {
            Some("router") if !is_certificate => Recipients::Routers,
            Some("worker" | "backup") => Recipients::Workers,
            Some("control-plane") => Recipients::ControlPlane,
            Some(_) | None => Recipients::AllHosts,
        };

        let file = HostFile { content: Secret(self.source.content(keys, reference)?), recipients };
        let name = if is_certificate { purpose.to_owned() } else { format!("{purpose}-{}", &file_digest(&file)[..12]) };
        self.files.insert(name.clone(), file);
        self.check_not_replaced(keys, &name)
    }

    fn check_not_replaced(&self, keys: &[&str], name: &str) -> Result<String, CliError> {
        if self.kept_names.contains(name) && self.files.contains_key(name) {
            let reason =
                format!("the stored file {name} would be replaced; add new certificates at the end of the list");
            return Err(self.source.error(keys, reason));
        }
        Ok(self.current.path_of(name))
    }

    /// Replaces each reference in `value` with the path of its file on the hosts.
    pub fn resolve(&mut self, keys: &[&str], value: &Value, purpose: &str) -> Result<Value, CliError> {
        if let Some(reference) = Reference::from_value(value) {
            return self.add(keys, &reference, purpose).map(Value::String);
        }

        let mut resolved = value.clone();
        let items: Vec<(String, &mut Value)> = match &mut resolved {
            Value::Table(table) => table.iter_mut().map(|(key, item)| (key.clone(), item)).collect(),
            Value::Array(array) => {
                array.iter_mut().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
            }
            _ => Vec::new(),
        };
        for (key, item) in items {
            *item = self.resolve(&child(keys, &[key.as_str()]), &*item, &format!("{purpose}.{key}"))?;
        }

        Ok(resolved)
    }

    /// Returns the content that the file at this path will have, if it is known on this machine.
    pub fn content_at(&self, path: &str) -> Option<String> {
        match self.files.iter().find(|(name, _)| self.current.path_of(name) == path) {
            Some((_, file)) => Some(file.content.0.clone()),
            None => self.current.host_dir.as_ref().and_then(|_| source::read_text(Path::new(path)).ok()),
        }
    }

    /// Returns the files that the fleet does not have yet.
    pub fn into_changed_files(mut self) -> BTreeMap<String, HostFile> {
        let stored_digests = &self.current.summary.file_digests;
        self.files.retain(|name, file| stored_digests.get(name) != Some(&file_digest(file)));
        self.files
    }
}
