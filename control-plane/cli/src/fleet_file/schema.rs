//! The structure of a fleet file. Anything that is `None` or missing from a map is not declared.

use crate::endpoints::accounts::DefaultRetention;
use bulkhead_model::CellId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use toml::{Table, Value};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FleetFile {
    pub domains: Option<Vec<String>>,
    pub endpoint_url: Option<String>,
    /// The HTTP proxies whose forwarding headers are believed.
    pub trusted_proxies: Option<Vec<String>>,
    pub tls: Option<Tls>,
    pub console: Option<Console>,
    pub sign_on: Option<SignOn>,
    /// The overrides of each kind of process, and the list `remove`.
    pub hosts: Option<Table>,
    pub backups: Option<Backups>,
    pub settings: Table,
    pub accounts: BTreeMap<String, Account>,
}

impl FleetFile {
    /// Returns the first top-level key that configures hosts.
    pub fn first_host_key(&self) -> Option<&'static str> {
        let keys = [
            ("hosts", self.hosts.is_some()),
            ("tls", self.tls.is_some()),
            ("console", self.console.is_some()),
            ("sign_on", self.sign_on.is_some()),
            ("domains", self.domains.is_some()),
            ("endpoint_url", self.endpoint_url.is_some()),
            ("trusted_proxies", self.trusted_proxies.is_some()),
        ];
        keys.into_iter().find(|(_, is_present)| *is_present).map(|(key, _)| key)
    }
}

/// The place from which a secret or another document is read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub enum Reference {
    File(String),
    Env(String),
    /// A file that the fleet already has, and keeps.
    Stored(String),
}

impl Reference {
    pub fn from_value(value: &Value) -> Option<Self> {
        let (kind, text) = value.as_table().filter(|table| table.len() == 1)?.iter().next()?;
        let text = text.as_str()?.to_owned();
        match kind.as_str() {
            "file" => Some(Self::File(text)),
            "env" => Some(Self::Env(text)),
            "stored" => Some(Self::Stored(text)),
            _ => None,
        }
    }
}

impl TryFrom<Value> for Reference {
    type Error = &'static str;

    /// The error does not include the value, which may be a secret.
    fn try_from(value: Value) -> Result<Self, &'static str> {
        Self::from_value(&value).ok_or(r#"expected { file = "PATH" } or { env = "VARIABLE" }"#)
    }
}

impl From<Reference> for Value {
    fn from(reference: Reference) -> Self {
        let (kind, text) = match reference {
            Reference::File(path) => ("file", path),
            Reference::Env(variable) => ("env", variable),
            Reference::Stored(name) => ("stored", name),
        };
        Self::Table(Table::from_iter([(kind.to_owned(), Self::String(text))]))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    pub enabled: Option<bool>,
    pub certificate: Option<Reference>,
    pub key: Option<Reference>,
    pub port: Option<u16>,
    pub redirect: Option<bool>,
    pub acme: Option<Acme>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acme {
    pub names: Option<Vec<String>>,
    pub directory: Option<String>,
    pub ca: Option<Reference>,
    pub key_id: Option<String>,
    pub hmac_key: Option<Reference>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Console {
    pub enabled: Option<bool>,
    pub port: Option<u16>,
    pub s3_url: Option<String>,
    pub operator_networks: Option<Vec<String>>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignOn {
    pub enabled: Option<bool>,
    pub providers: Option<Vec<Provider>>,
    pub operators: Option<Operators>,
}

/// An entry of the router's `console.providers`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Provider {
    pub name: String,
    pub issuer: String,
    pub client_id: String,
    #[serde(alias = "client_secret_file")]
    pub client_secret: Option<Reference>,
    pub only: Option<String>,
    pub scopes: Option<Vec<String>>,
    pub login_host: Option<String>,
    pub login_port: Option<u16>,
    pub refresh_parameters: Option<BTreeMap<String, String>>,
}

/// The control plane's `[sso]`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operators {
    pub issuer: String,
    pub client_id: String,
    pub roles: BTreeMap<String, String>,
    pub name_claim: Option<String>,
    pub groups_claim: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backups {
    pub target: String,
    pub key: Option<Reference>,
    pub credentials: Option<Reference>,
    pub ca: Option<Reference>,
    pub signing_region: Option<String>,
    pub compliance: Option<bool>,
    pub region: Option<String>,
    pub every_hours: Option<u32>,
    pub full_days: Option<u32>,
    pub keep_days: Option<u32>,
    pub drill_days: Option<u32>,
    pub drill_cell: Option<CellId>,
    /// `None` selects all current and future accounts.
    pub accounts: Option<Vec<String>>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// Identifies the account.
    pub email: String,
    /// The display name, if it differs from the name of the table.
    pub name: Option<String>,
    pub apart: Option<String>,
    pub regions: Option<Vec<String>>,
    pub standbys: Option<Vec<String>>,
    /// Fingerprints of what `export` found in the account, by which `apply` tells edits of the file from later changes.
    pub exported: Option<String>,
    #[serde(default)]
    pub quota: Table,
    #[serde(default)]
    pub limits: Table,
    #[serde(default)]
    pub buckets: BTreeMap<String, Bucket>,
    #[serde(default)]
    pub users: BTreeMap<String, User>,
    /// Keys of the root user.
    #[serde(default)]
    pub keys: BTreeMap<String, Key>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bucket {
    pub versioning: Option<bool>,
    pub object_lock: Option<bool>,
    pub retention: Option<DefaultRetention>,
    /// JSON text, or a [`Reference`].
    pub policy: Option<Value>,
    #[serde(default)]
    pub quota: Table,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// Whether a new user gets a generated access key. The default is true, unless `keys` lists one.
    pub key: Option<bool>,
    /// Inline policies by name, each as JSON text or a [`Reference`].
    #[serde(default)]
    pub policies: Table,
    #[serde(default)]
    pub keys: BTreeMap<String, Key>,
}

impl User {
    pub fn has_generated_key(&self) -> bool {
        self.key.unwrap_or(self.keys.is_empty())
    }
}

/// A custom access key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Key {
    /// The access key id, if it differs from the name of the table.
    pub id: Option<String>,
    pub secret: Option<Reference>,
    /// A date or time, or `never`.
    pub expires: Option<Value>,
    /// JSON text, or a [`Reference`].
    pub policy: Option<Value>,
    pub name: Option<String>,
    pub description: Option<String>,
}
