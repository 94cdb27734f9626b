//! The stored state of an ACME certificate.

use crate::{directory::format::V12, limits::ACME_ID_BYTES_MAX};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

/// The id of the record that holds the response to the latest DNS challenge, which is public and not encrypted. The id
/// is too long for `/v1/acme/{id}`, so that the machine token is not enough to write the record.
pub const DNS_CHALLENGE_ID: &str = "response-to-the-latest-dns-01-challenge-for-the-zone-of-account-names";
const _: () = assert!(DNS_CHALLENGE_ID.len() > ACME_ID_BYTES_MAX);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeRecord {
    pub encrypted_state: String,
    pub written_at: Timestamp,
}

records! { V12; AcmeRecord => "state of an ACME certificate"; }
