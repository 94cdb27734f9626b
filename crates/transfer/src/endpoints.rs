//! The calls of a [cell's admin API](bulkhead_model::api::cell) whose types this crate defines.

use crate::{damage::LostChunk, ticket::PublicKey, unsent_writes::ExpelledIndexSummary};
use bulkhead_model::api::typed_endpoint::Endpoint;
use bulkhead_service::listed;

pub const PUBLIC_KEY: Endpoint<(), PublicKey> =
    Endpoint::post(listed!("/admin/v1/public-key"), "The cell's key, which the first call creates");

pub const LOST_CHUNKS: Endpoint<(), Vec<LostChunk>> =
    Endpoint::get(listed!("/admin/v1/lost-chunks"), "The chunks that this node knows to be lost");

/// These chunks must never be declared unrecoverable.
pub const UNAVAILABLE_CHUNKS: Endpoint<(), Vec<LostChunk>> =
    Endpoint::get(listed!("/admin/v1/unavailable-chunks"), "The chunks that wait for a disk or node to come back");

pub const EXPELLED_INDEX: Endpoint<(), ExpelledIndexSummary> =
    Endpoint::get(listed!("/admin/v1/recovery/expelled"), "A summary of an expelled node's index");

/// The key is valid until the node restarts.
pub const EXPELLED_KEY: Endpoint<(), PublicKey> =
    Endpoint::get(listed!("/admin/v1/recovery/expelled/public-key"), "An expelled node's key for transfers");
