//! `GET /admin/v1/load`: the load of this node, and the accounts whose requests are queued or rejected.

use super::{AdminState, error::AdminError};
use bulkhead_cell_admission::{AccountAdmissionStats, AdmissionLoad};
use bulkhead_model::{
    AccountId,
    api::cell::{AccountLoad, NodeLoad},
};

pub(super) async fn get_load(admin: AdminState) -> Result<NodeLoad, AdminError> {
    let AdmissionLoad {
        enabled: is_isolation_enabled,
        concurrency_limit: limit_units,
        units_in_use: used_units,
        queued_count: queued,
        admitted_count: admitted,
        completed_count: completed,
        failed_count: failed,
        rejected_counts: rejected,
        over_limit_counts,
        top_accounts: accounts,
    } = admin.admission.load();
    let rejected = rejected.into_iter().map(|(reason, count)| (reason.name(), count)).chain(over_limit_counts);
    Ok(NodeLoad {
        node: admin.properties.node,
        is_isolation_enabled,
        concurrency_limit_units: limit_units,
        used_units,
        queued: queued as u64,
        admitted,
        completed,
        failed,
        rejected: rejected.map(|(reason, count)| (reason.to_owned(), count)).collect(),
        accounts: accounts.into_iter().map(to_account_load).collect(),
    })
}

fn to_account_load((account, account_stats): (AccountId, AccountAdmissionStats)) -> AccountLoad {
    let AccountAdmissionStats { charged_units: units, wait_time, rejected_count: rejected } = account_stats;
    AccountLoad {
        account,
        admitted_units: units,
        waited_ms: u64::try_from(wait_time.as_millis()).unwrap_or(u64::MAX),
        rejected,
    }
}
