//! The DNS zone that contains the host names of accounts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The zone that `bulkhead-dns` serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsZone {
    pub zone: String,
    /// The host names in the zone's NS records.
    pub name_servers: Vec<String>,
    /// The text of the TXT record `_acme-challenge.ZONE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme_challenge: Option<String>,
    /// The target of the CNAME record `_acme-challenge.ZONE`, which replaces the TXT record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme_challenge_cname: Option<String>,
}

/// The response to an ACME DNS-01 challenge for the zone's wildcard certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsChallenge {
    pub zone: String,
    /// A SHA-256 digest in base64url, without padding.
    pub value: String,
}
