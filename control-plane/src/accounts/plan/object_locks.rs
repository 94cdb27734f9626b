//! Rejects the deletion of an account with its data while object lock protects any of that data.

use crate::{cell_client::CellError, context::Context, directory::rules::cell::format_time, http::error::HttpError};
use bulkhead_model::{AccountId, CellId, api::cell::AccountLocks, text};

/// Searches all object versions of an account for object locks.
///
/// # Errors
/// Fails if any version is locked, or if the search times out.
pub async fn check_no_object_locks(cx: &Context, cell: &CellId, account: AccountId) -> Result<(), HttpError> {
    let account_locks = match cx.cell_admin.find_object_locks(cell, account).await {
        Ok(account_locks) => account_locks,
        Err(error @ CellError::OutcomeUnknown { .. }) => {
            return Err(HttpError::unavailable(format!("{error}; nothing was deleted")));
        }
        Err(error) => return Err(error.into()),
    };
    rejection_reason(account, &account_locks).map_or(Ok(()), |reason| Err(HttpError::conflict(reason)))
}

/// Returns the reason why an account with these locks cannot be purged, or `None` if it has no locks.
fn rejection_reason(account: AccountId, account_locks: &AccountLocks) -> Option<String> {
    let AccountLocks { compliance_until, governance_until, legal_holds, next: next_cursor } = account_locks;
    let is_search_complete = next_cursor.is_none();
    let until_text = if is_search_complete { "until" } else { "at least until" };
    let compliance =
        compliance_until.map(|expires_at| format!("compliance retention {until_text} {}", format_time(expires_at)));
    let governance =
        governance_until.map(|expires_at| format!("governance retention {until_text} {}", format_time(expires_at)));
    let legal_hold_text =
        (*legal_holds > 0).then(|| format!("legal holds on {}", text::format_count(legal_holds, "version")));
    let locks: Vec<_> = [compliance, governance, legal_hold_text].into_iter().flatten().collect();

    if !locks.is_empty() {
        let locks = locks.join(", ");
        return Some(format!(
            "object lock protects data of account {account}: {locks}. Nothing was deleted. Compliance retention must \
             expire first; the tenant can remove the other locks. Versions that may have lost a lock in a recovery \
             count as held; see `bulkhead account timers {account}`"
        ));
    }

    (!is_search_complete).then(|| {
        format!(
            "cannot check account {account} for object locks because it has too many versions in buckets with object \
             lock; delete some of them through S3 first"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ControlPlaneFixture, assert_message_contains};
    use bulkhead_model::Timestamp;
    use http::{Method, StatusCode};

    const RETAIN_UNTIL: Timestamp = Timestamp(1_800_000_000_000);

    #[test]
    fn rejection_lists_every_lock_kind_and_latest_expiry() {
        let account = AccountId::new(123_456_789_012).expect("twelve digits");
        let reason_for = |account_locks: AccountLocks| rejection_reason(account, &account_locks).unwrap_or_default();
        assert_eq!(reason_for(AccountLocks::default()), "");

        let compliance = AccountLocks { compliance_until: Some(RETAIN_UNTIL), ..AccountLocks::default() };
        assert!(reason_for(compliance.clone()).contains("compliance retention until 2027-01-15T08:00:00Z. Nothing"));
        let all_kinds = AccountLocks { governance_until: Some(RETAIN_UNTIL), legal_holds: 2, ..compliance.clone() };
        assert!(
            reason_for(all_kinds)
                .contains("Z, governance retention until 2027-01-15T08:00:00Z, legal holds on 2 versions.")
        );

        let next_cursor = Some("b/0/k".to_owned());
        assert!(reason_for(AccountLocks { next: next_cursor.clone(), ..compliance }).contains("at least until 2027"));
        assert!(
            reason_for(AccountLocks { next: next_cursor, ..AccountLocks::default() }).contains("too many versions")
        );
    }

    #[tokio::test]
    async fn purge_of_account_with_locked_data_is_rejected_without_changes() {
        let fixture = ControlPlaneFixture::start().await;
        let account_path = format!("/v1/accounts/{}", fixture.create_account("ada").await);
        let purge = async || fixture.call_api(Method::POST, &format!("{account_path}/purge"), None).await;
        fixture.fake_cell.lock().locks.compliance_until = Some(RETAIN_UNTIL);

        let (status, error_body) = purge().await;
        assert_eq!(status, StatusCode::CONFLICT, "{error_body}");
        assert_message_contains(&error_body, "2027-01-15T08:00:00Z");

        assert_eq!(fixture.call_api(Method::GET, &account_path, None).await.1["state"], "active");
        fixture.fake_cell.lock().locks = AccountLocks::default();
        assert_eq!(purge().await.0, StatusCode::ACCEPTED);
    }

    #[tokio::test]
    async fn cell_that_rejects_account_deletion_cannot_be_removed() {
        let fixture = ControlPlaneFixture::start().await;
        let account_path = format!("/v1/accounts/{}", fixture.create_account("ada").await);

        // Simulate a cell that refuses to delete the account, as it does if it has a bucket that the directory has not
        // recorded.
        fixture.fake_cell.lock().forced_status = Some(StatusCode::CONFLICT);
        assert_eq!(fixture.call_api(Method::DELETE, &account_path, None).await.0, StatusCode::CONFLICT);
        assert_ne!(fixture.call_api(Method::POST, "/v1/cells/c1/drain", None).await.1["state"], "draining");
        for action in ["retire", "teardown"] {
            let (status, error_body) = fixture.call_api(Method::POST, &format!("/v1/cells/c1/{action}"), None).await;
            assert_eq!(status, StatusCode::CONFLICT, "{action}: {error_body}");
            assert_message_contains(&error_body, "1 account");
        }
    }
}
