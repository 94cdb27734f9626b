//! The DNS names of accounts, which resolve to their cells or to their routers.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::AccountId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The zone that `bulkhead-dns` serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsZone {
    pub zone: String,
    /// The host names in the zone's NS records.
    pub name_servers: Vec<String>,
}

/// A page of names, ordered by account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsPage {
    pub zone: String,
    /// For how long a resolver may keep an answer.
    pub ttl_seconds: u32,
    pub names: Vec<DnsName>,
    /// Pass this as `after` for the next page. `None` on the last page.
    pub next: Option<AccountId>,
}

/// An account's name, and the routers that serve it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsName {
    pub account: AccountId,
    pub name: String,
    /// The preferred one first.
    pub addresses: Vec<IpAddr>,
}
