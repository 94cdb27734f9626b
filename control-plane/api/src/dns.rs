//! The DNS names of accounts, which resolve to their cells or to their routers.

use bulkhead_model::AccountId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// A page of accounts' DNS names, ordered by account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsPage {
    pub zone: String,
    /// How long a resolver may cache a response.
    pub ttl_seconds: u32,
    pub names: Vec<DnsName>,
    /// Pass this as `after` for the next page. `None` on the last page.
    pub next: Option<AccountId>,
}

/// An account's DNS name, and the addresses to which it resolves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsName {
    pub account: AccountId,
    pub name: String,
    /// The addresses, with the preferred one first.
    pub addresses: Vec<IpAddr>,
}
