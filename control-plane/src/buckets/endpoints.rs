//! Endpoint definitions shared by the server and the CLI.

use crate::http::endpoint::Endpoint;
use bulkhead_api::Bucket;
use bulkhead_model::api::control_plane::{CheckDestination, ClaimBucket, Claimed, DestinationChecked};

/// Admins only: taking a name away by hand makes somebody's data unreachable.
pub const CLAIM: Endpoint<ClaimBucket, Claimed> =
    Endpoint::post("/v1/buckets", "Claim a bucket name for an account.").admin().machines();
pub const SHOW: Endpoint<(), Bucket, 1> =
    Endpoint::get("/v1/buckets/{bucket}", "Get the owner of a bucket name.").machines();
pub const CHECK_DESTINATION: Endpoint<CheckDestination, DestinationChecked> =
    Endpoint::ask("/v1/destinations/check", "Check whether a replication destination lacks Object Lock.")
        .admin()
        .machines();
pub const RELEASE: Endpoint<(), (), 1> = Endpoint::delete("/v1/buckets/{bucket}", "Release a bucket name.")
    .admin()
    .machines()
    .query(&[("claim", "the claim's id")]);
