//! API endpoints for standbys and failovers, shared by the server and the CLI.

use crate::http::endpoint::Endpoint;
use bulkhead_api::{
    Abandoned, AccountMove, AddStandby, BeginFailover, Failover, KeptBytes, KeptMerged, KeptVersions, ListKept,
    MergeKept, ReadKept, SetRegions, Standby,
};

pub const SET_REGIONS: Endpoint<SetRegions, SetRegions, 1> =
    Endpoint::put("/v1/accounts/{account}/regions", "Set the regions in which the account's data may be stored.")
        .admin();
pub const LIST: Endpoint<(), Vec<Standby>> = Endpoint::get("/v1/standbys", "List all standbys and their lag.");
pub const OF_ACCOUNT: Endpoint<(), Vec<Standby>, 1> =
    Endpoint::get("/v1/accounts/{account}/standbys", "List the account's standbys and their lag.");
pub const ADD: Endpoint<AddStandby, Vec<Standby>, 1> =
    Endpoint::post("/v1/accounts/{account}/standbys", "Add a standby in another region. Safe to retry.");
pub const REMOVE: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/accounts/{account}/standbys/{cell}", "Delete a standby.").admin();
pub const FAIL_OVER: Endpoint<BeginFailover, AccountMove, 1> = Endpoint::post(
    "/v1/accounts/{account}/failover",
    "Fail over to the account's standby or kept copy. No data is lost if the current cell is reachable.",
)
.admin();
/// The changes include the keys of tenants' objects.
pub const LAST_FAILOVER: Endpoint<(), Failover, 1> =
    Endpoint::get("/v1/accounts/{account}/failover", "Show the account's latest failover and its unsent changes.")
        .admin()
        .query(&[("page", "page of the list of changes, starting at 0")]);
pub const LIST_UNSENT: Endpoint<ListKept, KeptVersions, 1> =
    Endpoint::ask("/v1/accounts/{account}/unsent/list", "List unsent versions, one page at a time.").admin();
pub const READ_UNSENT: Endpoint<ReadKept, KeptBytes, 1> =
    Endpoint::ask("/v1/accounts/{account}/unsent/read", "Download the next decrypted chunk of an unsent version.")
        .admin();
pub const MERGE_UNSENT: Endpoint<MergeKept, KeptMerged, 1> =
    Endpoint::post("/v1/accounts/{account}/unsent/merge", "Merge an unsent version into its bucket. Safe to retry.")
        .admin();
pub const ABANDON_UNSENT: Endpoint<(), Abandoned, 1> = Endpoint::post(
    "/v1/accounts/{account}/unsent/abandon",
    "Discard unsent versions that cannot be copied from the previous cell. Fails if any is locked.",
)
.admin();
