//! The format of workload files, which describe accounts, request rates and kinds of requests.

use super::{arrivals::ArrivalPattern, sizes::SizeDistribution};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The largest useful Zipf exponent. With a larger one nearly all requests go to one key.
const ZIPF_EXPONENT_MAX: f64 = 5.0;

/// The load of a run, as described by one of the files in `loadtest/workloads`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    pub name: String,
    /// The groups of accounts. Use several groups for accounts that behave differently.
    #[serde(rename = "group")]
    pub groups: Vec<AccountGroup>,
}

/// Accounts that behave alike. Each has its own bucket and keys, and sends its requests independently of the others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountGroup {
    pub name: String,
    #[serde(default = "default_accounts")]
    #[serde(rename = "accounts")]
    pub account_count: u32,
    /// Requests per second of each account.
    pub rate: f64,
    #[serde(default)]
    pub arrivals: ArrivalPattern,
    /// The number of connections for each account, which also limits its concurrent requests.
    #[serde(default = "default_connections")]
    #[serde(rename = "connections")]
    pub connections_per_account: u16,
    /// The number of keys of each account. They are all written before the run begins. Multipart uploads use separate
    /// keys.
    #[serde(default = "default_keys")]
    #[serde(rename = "keys")]
    pub keys_per_account: u32,
    #[serde(default)]
    #[serde(rename = "popularity")]
    pub key_popularity: KeyPopularity,
    pub sizes: SizeDistribution,
    #[serde(rename = "operation")]
    pub operations: Vec<WeightedOperation>,
}

/// A kind of request, and how often it is sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WeightedOperation {
    pub kind: RequestKind,
    /// The share, relative to the sum of all weights of the group.
    pub weight: f64,
}

/// How requests are distributed over keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyPopularity {
    #[default]
    Uniform,
    /// A Zipf distribution with this exponent: the *n*th most popular key gets `1 / n^exponent` times as many requests
    /// as the most popular one.
    Zipf(f64),
}

/// A kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestKind {
    Put,
    /// A PUT with `If-None-Match: *`. `412` is a success, since the key may exist.
    PutIfAbsent,
    Get,
    /// A tenth of the object, from a random offset.
    GetRange,
    Head,
    Delete,
    /// A page of 1,000 keys.
    List,
    /// A page of common prefixes.
    ListPrefixes,
    /// A multipart upload with three parts of 5 MiB.
    Multipart,
}

/// An error in a workload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WorkloadError {
    #[error("the workload file is invalid: {0}")]
    Toml(String),
    #[error("the workload has no group")]
    Empty,
    #[error("group {group:?}: {message}")]
    Group { group: String, message: String },
    #[error("there is no workload {name:?}: name a file, or one of {built_in}")]
    Unknown { name: String, built_in: String },
}

/// The built-in workloads.
const BUILT_IN: [(&str, &str); 7] = [
    ("mixed", include_str!("../../workloads/mixed.toml")),
    ("small", include_str!("../../workloads/small.toml")),
    ("writes", include_str!("../../workloads/writes.toml")),
    ("large", include_str!("../../workloads/large.toml")),
    ("neighbours", include_str!("../../workloads/neighbours.toml")),
    ("aggressor", include_str!("../../workloads/aggressor.toml")),
    ("cold", include_str!("../../workloads/cold.toml")),
];

impl Workload {
    /// Parses and validates a workload.
    ///
    /// # Errors
    /// The error describes the problem and the allowed values.
    pub fn parse(text: &str) -> Result<Self, WorkloadError> {
        let workload: Self = toml::from_str(text).map_err(|error| WorkloadError::Toml(error.to_string()))?;
        if workload.groups.is_empty() {
            return Err(WorkloadError::Empty);
        }

        for group in &workload.groups {
            if let Some(message) = group.validation_error() {
                return Err(WorkloadError::Group { group: group.name.clone(), message });
            }
        }

        Ok(workload)
    }

    /// Returns a built-in workload.
    ///
    /// # Errors
    /// Fails if no workload has this name. The error lists the names that exist.
    pub fn built_in(name: &str) -> Result<Self, WorkloadError> {
        match BUILT_IN.iter().find(|(built_in, _)| *built_in == name) {
            Some((_, text)) => Self::parse(text),
            None => Err(WorkloadError::Unknown {
                name: name.into(),
                built_in: BUILT_IN.map(|(built_in, _)| built_in).join(", "),
            }),
        }
    }
}

impl AccountGroup {
    fn validation_error(&self) -> Option<String> {
        if self.account_count == 0 || self.connections_per_account == 0 || self.keys_per_account == 0 {
            return Some("accounts, connections and keys must be at least 1".into());
        }
        if !self.rate.is_finite() || self.rate <= 0.0 {
            return Some(format!("rate is requests per second, above zero, not {}", self.rate));
        }
        if self.operations.iter().any(|operation| !operation.weight.is_finite() || operation.weight <= 0.0) {
            return Some("the weights of operations must be above zero".into());
        }
        if self.operations.is_empty() {
            return Some("there is no operation".into());
        }

        match self.key_popularity {
            KeyPopularity::Zipf(exponent) if !(0.0..=ZIPF_EXPONENT_MAX).contains(&exponent) => {
                Some(format!("the exponent of zipf must be from 0 to {ZIPF_EXPONENT_MAX}, not {exponent}"))
            }
            KeyPopularity::Uniform | KeyPopularity::Zipf(_) => self.sizes.validation_error(),
        }
    }
}

impl fmt::Display for RequestKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Put => "put",
            Self::PutIfAbsent => "put_if_absent",
            Self::Get => "get",
            Self::GetRange => "get_range",
            Self::Head => "head",
            Self::Delete => "delete",
            Self::List => "list",
            Self::ListPrefixes => "list_prefixes",
            Self::Multipart => "multipart",
        })
    }
}

fn default_accounts() -> u32 {
    1
}

fn default_connections() -> u16 {
    16
}

fn default_keys() -> u32 {
    1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_workloads_are_valid() {
        for (name, _) in BUILT_IN {
            let workload = Workload::built_in(name).expect("the workload is valid");
            assert_eq!(workload.name, name);
            assert!(!workload.groups.is_empty());
        }
        let error = Workload::built_in("nothing").expect_err("unknown");
        assert!(error.to_string().contains("mixed"), "{error}");
    }

    #[test]
    fn validation_error_names_its_group() {
        let text = "name = \"x\"\n[[group]]\nname = \"g\"\nrate = 0\nsizes = { fixed = \"4KiB\" }\noperation = [{ kind \
            = \"put\", weight = 1 }]";
        let error = Workload::parse(text).expect_err("a rate of zero");
        assert_eq!(error.to_string(), "group \"g\": rate is requests per second, above zero, not 0");

        let misspelt = text.replace("rate = 0", "rate = 5\nrat = 1");
        assert!(matches!(Workload::parse(&misspelt), Err(WorkloadError::Toml(_))));
        assert!(Workload::parse(&text.replace("rate = 0", "rate = 5")).is_ok());

        let zipf = text.replace("rate = 0", "rate = 5\npopularity = { zipf = 9.0 }");
        assert!(Workload::parse(&zipf).is_err());
    }
}
