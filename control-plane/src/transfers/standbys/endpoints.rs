//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::control_plane::{
    Abandoned, AccountMove, AddStandby, BeginFailover, Failover, KeptBytes, KeptMerged, KeptVersions, ListKept,
    MergeKept, ReadKept, SetRegions, Standby,
};

pub const SET_REGIONS: Endpoint<SetRegions, SetRegions, 1> =
    Endpoint::put("/v1/accounts/{account}/regions", "Replace the regions that may hold the account's data.").admin();
pub const LIST: Endpoint<(), Vec<Standby>> = Endpoint::get("/v1/standbys", "All standbys with their lag.");
pub const OF_ACCOUNT: Endpoint<(), Vec<Standby>, 1> =
    Endpoint::get("/v1/accounts/{account}/standbys", "The account's standbys with their lag.");
pub const ADD: Endpoint<AddStandby, Vec<Standby>, 1> =
    Endpoint::post("/v1/accounts/{account}/standbys", "Keep a copy of the account in another region. May be repeated.");
pub const REMOVE: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/accounts/{account}/standbys/{cell}", "Delete a standby.").admin();
pub const FAIL_OVER: Endpoint<BeginFailover, AccountMove, 1> = Endpoint::post(
    "/v1/accounts/{account}/failover",
    "Have the account's standby, or else the copy that a move has left, serve it. Loses nothing if its cell answers.",
)
.admin();
/// The changes include the keys of tenants' objects.
pub const LAST_FAILOVER: Endpoint<(), Failover, 1> = Endpoint::get(
    "/v1/accounts/{account}/failover",
    "The account's last failover, with the changes that it has left behind.",
)
.admin()
.query(&[("page", "of the changes, from 0 on")]);
pub const LIST_UNSENT: Endpoint<ListKept, KeptVersions, 1> =
    Endpoint::ask("/v1/accounts/{account}/unsent/list", "A page of the versions that failovers left behind.").admin();
pub const READ_UNSENT: Endpoint<ReadKept, KeptBytes, 1> =
    Endpoint::ask("/v1/accounts/{account}/unsent/read", "The next bytes of such a version, decrypted.").admin();
pub const MERGE_UNSENT: Endpoint<MergeKept, KeptMerged, 1> =
    Endpoint::post("/v1/accounts/{account}/unsent/merge", "Move such a version into its bucket. May be repeated.")
        .admin();
pub const ABANDON_UNSENT: Endpoint<(), Abandoned, 1> = Endpoint::post(
    "/v1/accounts/{account}/unsent/abandon",
    "Give up the versions that cannot be copied from a deposed cell, unless one is locked.",
)
.admin();
