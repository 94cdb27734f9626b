//! The DNS zone that contains the host names of accounts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The zone that `bulkhead-dns` serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsZone {
    pub zone: String,
    /// The host names in the zone's NS records.
    pub name_servers: Vec<String>,
}
