//! API endpoints for standbys and failovers.

use crate::{
    AbandonedVersions, AccountMove, AddStandby, Failover, FailoverRequest, ListUnsentRequest, MergeUnsentRequest,
    ReadUnsentRequest, SetRegions, Standby, UnsentBytes, UnsentMergeResult, UnsentVersions,
};
use bulkhead_model::api::typed_endpoint::Endpoint;

pub const SET_REGIONS: Endpoint<SetRegions, SetRegions, 1> =
    Endpoint::put("/v1/accounts/{account}/regions", "Set the regions in which the account's data may be stored.")
        .require_admin();
pub const LIST: Endpoint<(), Vec<Standby>> = Endpoint::get("/v1/standbys", "List all standbys and their lag.");
pub const LIST_FOR_ACCOUNT: Endpoint<(), Vec<Standby>, 1> =
    Endpoint::get("/v1/accounts/{account}/standbys", "List the account's standbys and their lag.");
pub const ADD: Endpoint<AddStandby, Vec<Standby>, 1> =
    Endpoint::post("/v1/accounts/{account}/standbys", "Add a standby in another region. Safe to retry.");
pub const REMOVE: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/accounts/{account}/standbys/{cell}", "Delete a standby.").require_admin();
pub const FAIL_OVER: Endpoint<FailoverRequest, AccountMove, 1> = Endpoint::post(
    "/v1/accounts/{account}/failover",
    "Fail over to the account's standby or kept copy. No data is lost if the current cell is reachable.",
)
.require_admin();
/// Requires the admin role, because the unsent changes in the response include the names of tenants' objects.
pub const LAST_FAILOVER: Endpoint<(), Failover, 1> =
    Endpoint::get("/v1/accounts/{account}/failover", "Show the account's latest failover and its unsent changes.")
        .require_admin()
        .with_query_params(&[("page", "page of the list of changes, starting at 0")]);
pub const LIST_UNSENT: Endpoint<ListUnsentRequest, UnsentVersions, 1> =
    Endpoint::post_with_read_access("/v1/accounts/{account}/unsent/list", "List unsent versions, one page at a time.")
        .require_admin();
pub const READ_UNSENT: Endpoint<ReadUnsentRequest, UnsentBytes, 1> = Endpoint::post_with_read_access(
    "/v1/accounts/{account}/unsent/read",
    "Download the next decrypted chunk of an unsent version.",
)
.require_admin();
pub const MERGE_UNSENT: Endpoint<MergeUnsentRequest, UnsentMergeResult, 1> =
    Endpoint::post("/v1/accounts/{account}/unsent/merge", "Merge an unsent version into its bucket. Safe to retry.")
        .require_admin();
pub const ABANDON_UNSENT: Endpoint<(), AbandonedVersions, 1> = Endpoint::post(
    "/v1/accounts/{account}/unsent/abandon",
    "Discard unsent versions that cannot be copied from the previous cell. Fails if any is locked.",
)
.require_admin();
