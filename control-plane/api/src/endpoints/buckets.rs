//! Definitions of the API endpoints for bucket names.

use crate::Bucket;
use bulkhead_model::api::{
    control_plane::{CheckReplicationDestination, ClaimBucket, ClaimResponse, DestinationCheckResult},
    typed_endpoint::Endpoint,
};

/// Among operators, only admins may call this, because assigning a name by hand can make its owner's data unreachable.
pub const CLAIM: Endpoint<ClaimBucket, ClaimResponse> =
    Endpoint::post("/v1/buckets", "Claim a bucket name for an account.").require_admin().allow_machine_token();
pub const SHOW: Endpoint<(), Bucket, 1> =
    Endpoint::get("/v1/buckets/{bucket}", "Get the owner of a bucket name.").allow_machine_token();
pub const CHECK_REPLICATION_DESTINATION: Endpoint<CheckReplicationDestination, DestinationCheckResult> =
    Endpoint::post_with_read_access(
        "/v1/destinations/check",
        "Check whether a replication destination lacks Object Lock.",
    )
    .require_admin()
    .allow_machine_token();
pub const RELEASE: Endpoint<(), (), 1> = Endpoint::delete("/v1/buckets/{bucket}", "Release a bucket name.")
    .require_admin()
    .allow_machine_token()
    .with_query_params(&[("claim", "the claim's id")]);
