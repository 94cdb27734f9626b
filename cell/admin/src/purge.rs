//! `POST /admin/v1/accounts/{account}/purge?epoch=N`: deletes all data of a suspended account.

use super::{AdminState, error::AdminError};
use axum::extract::Query;
use bulkhead_cell_index::{command::Command, identity::AccountConfigChange, queue::read};
use bulkhead_cell_jobs::purge::PurgeProgress;
use bulkhead_model::{AccountId, Epoch, api::cell::AccountPurgeStatus};
use serde::Deserialize;

/// Query parameters with which the control plane confirms that the account was deleted. A suspension alone is not a
/// reason to delete data.
#[derive(Deserialize)]
pub(super) struct PurgeQuery {
    /// The epoch at which the account was deleted. An account that has been restored since then has a higher epoch.
    epoch: Option<u64>,
}

/// Continues the purge and reports its progress. The caller repeats the call until the purge has finished.
pub(super) async fn continue_purge(
    admin: AdminState,
    (account, Query(PurgeQuery { epoch })): (AccountId, Query<PurgeQuery>),
) -> Result<AccountPurgeStatus, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    let served_epoch = view.account(account)?.ok_or(AdminError::NoSuchAccount)?.epoch;

    if epoch.map(Epoch) != Some(served_epoch) {
        let message = format!(
            "cannot purge account {account}: the request includes no record of its deletion at epoch {served_epoch}"
        );
        return Err(AdminError::InvalidRequest(message));
    }

    if !view.account_settings(account)?.is_suspended {
        return Err(AdminError::InvalidRequest(format!(
            "account {account} is not suspended, so its data cannot be purged"
        )));
    }

    let bucket_count = view.account_totals(account)?.bucket_count;
    // Message queues are deleted last, so that they stay intact if Object Lock stops the purge. Their messages are
    // deleted with the account.
    let queues = if bucket_count == 0 { read::queues(view.reader(), account)? } else { Vec::new() };
    let revision = view.account_config_revision(account)?;
    drop(view);
    if !queues.is_empty() {
        let changes =
            queues.into_iter().map(|queue| AccountConfigChange::Queue { name: queue.name, queue: None }).collect();
        admin.execute(Command::ChangeAccountConfig { account, revision, changes }).await?;
    }

    let progress = admin.purge_requests.request(account, admin.env.clock.now());
    let PurgeProgress { deleted_versions, last_deleted_bucket: last_bucket, locked_versions, is_finished, .. } =
        progress;
    Ok(AccountPurgeStatus {
        deleted_versions,
        last_bucket,
        remaining_buckets: bucket_count,
        locked_versions: if is_finished { locked_versions } else { 0 },
    })
}

#[cfg(test)]
mod tests {
    use crate::tests::{ACCOUNT_PATH, TestNode};
    use bulkhead_cell_index::record::AccountSettingsRecord;
    use bulkhead_index_testing::put_settings;
    use http::{Method, StatusCode};

    #[tokio::test(flavor = "multi_thread")]
    async fn purge_requires_deletion_epoch_to_match_current_epoch() {
        let node = TestNode::start_with_raft_group().await;
        node.put_account(ACCOUNT_PATH, 2).await;

        let settings = AccountSettingsRecord { is_suspended: true, version: 1, ..AccountSettingsRecord::default() };
        node.admin.execute(put_settings(1, settings)).await.expect("the account exists");
        for (query, expected) in
            [("", StatusCode::BAD_REQUEST), ("?epoch=1", StatusCode::BAD_REQUEST), ("?epoch=2", StatusCode::OK)]
        {
            assert_eq!(
                node.call(Method::POST, &format!("{ACCOUNT_PATH}/purge{query}"), None).await.0,
                expected,
                "{query}"
            );
        }
    }
}
