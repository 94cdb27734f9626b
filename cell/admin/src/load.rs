//! `GET /admin/v1/load`: the load of this node, and the accounts whose requests are queued or rejected.

use super::Admin;
use axum::{Json, extract::State};
use bulkhead_cell_admission::{AccountTally, Load};
use bulkhead_model::{
    AccountId,
    api::cell::{AccountLoad, NodeLoad},
};

pub(super) async fn get_load(State(admin): State<Admin>) -> Json<NodeLoad> {
    let Load { enabled, limit, held_units, queued, admitted, completed, failed, rejected, over_limit_counts, accounts } =
        admin.admission.load();
    let rejected = rejected.into_iter().map(|(reason, count)| (reason.name(), count)).chain(over_limit_counts);
    Json(NodeLoad {
        node: admin.identity.node,
        isolation: enabled,
        limit_units: limit,
        used_units: held_units,
        queued: queued as u64,
        admitted,
        completed,
        failed,
        rejected: rejected.map(|(reason, count)| (reason.to_owned(), count)).collect(),
        accounts: accounts.into_iter().map(to_account_load).collect(),
    })
}

fn to_account_load((account, account_stats): (AccountId, AccountTally)) -> AccountLoad {
    let AccountTally { units, wait_time, rejected_count: rejected } = account_stats;
    AccountLoad { account, units, waited_ms: u64::try_from(wait_time.as_millis()).unwrap_or(u64::MAX), rejected }
}
