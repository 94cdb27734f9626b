//! The call with which a node fetches delegations. A *delegation* is a signed statement of the control plane that
//! allows a cell to issue vouchers for one account. Keys and signatures are Ed25519, in hex.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{AccountId, CellId, Timestamp, routing::AccountRoute};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const DELEGATIONS_PATH: &str = "/v1/delegations";
/// The maximum number of accounts in a [`DelegationRequest`].
pub const ACCOUNTS_PER_REQUEST_MAX: usize = 500;

/// Allows the holder of `cell_key` to vouch for an account. It contains no secret. It is part of a voucher, so its
/// encoding must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Delegation {
    pub account: AccountId,
    /// The account's route when the delegation was issued.
    pub route: AccountRoute,
    /// The public key of the account's cell.
    pub cell_key: String,
    pub expires_at: Timestamp,
    /// The public key of the control plane, which verifies `signature`.
    pub issuer_key: String,
    pub signature: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DelegationRequest {
    pub cell: CellId,
    pub accounts: Vec<AccountId>,
    /// An account of another cell, whose voucher the node has received.
    #[serde(default)]
    pub guest: Option<AccountId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DelegationResponse {
    /// The public key of the control plane.
    pub issuer_key: String,
    /// The other keys of the control plane, which it has while its key is being replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_issuer_keys: Vec<String>,
    /// The delegations of those requested accounts that are routed to the cell.
    pub delegations: Vec<Delegation>,
    /// The current route of the requested guest, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest_route: Option<AccountRoute>,
}
