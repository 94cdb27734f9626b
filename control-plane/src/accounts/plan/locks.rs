//! Refuses to delete an account with its data while object lock protects any of it.

use crate::{cell_client::CellError, context::Context, directory::rules::cell::time, http::error::Failure};
use bulkhead_model::{AccountId, CellId, api::cell::AccountLocks, text};

/// Searches all versions of an account for locks.
///
/// # Errors
/// When there are any, or the search does not end in time.
pub async fn check(cx: &Context, cell: &CellId, account: AccountId) -> Result<(), Failure> {
    let found = match cx.cells.all_locks(cell, account).await {
        Ok(found) => found,
        Err(error @ CellError::Unknown { .. }) => {
            return Err(Failure::unavailable(format!("{error}; nothing was deleted")));
        }
        Err(error) => return Err(error.into()),
    };
    refusal(account, &found).map_or(Ok(()), |why| Err(Failure::conflict(why)))
}

/// Why an account with these locks is not purged; `None` when it has none.
fn refusal(account: AccountId, found: &AccountLocks) -> Option<String> {
    let AccountLocks { compliance_until, governance_until, legal_holds, next } = found;
    let is_complete = next.is_none();
    let until = if is_complete { "until" } else { "at least until" };
    let compliance = compliance_until.map(|at| format!("compliance retention {until} {}", time(at)));
    let governance = governance_until.map(|at| format!("governance retention {until} {}", time(at)));
    let holds = (*legal_holds > 0).then(|| format!("legal holds on {}", text::count(legal_holds, "version")));
    let locks: Vec<_> = [compliance, governance, holds].into_iter().flatten().collect();
    if !locks.is_empty() {
        let locks = locks.join(", ");
        return Some(format!(
            "object lock protects data of account {account}: {locks}. Nothing was deleted. Compliance retention must \
             expire first; the tenant can remove the other locks. Versions that may have lost a lock in a recovery \
             count as held; see `bulkhead account timers {account}`"
        ));
    }
    (!is_complete).then(|| {
        format!(
            "cannot check account {account} for object locks because it has too many versions in buckets with object \
             lock; delete some of them through S3 first"
        )
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
mod tests {
    use super::*;
    use crate::testing::World;
    use bulkhead_model::Timestamp;
    use http::{Method, StatusCode};
    use serde_json::json;

    const UNTIL: Timestamp = Timestamp(1_800_000_000_000);

    #[test]
    fn a_refusal_names_every_kind_of_lock_and_the_end_of_the_last() {
        let account = AccountId::new(123_456_789_012).expect("twelve digits");
        let why = |found: AccountLocks| refusal(account, &found).unwrap_or_default();
        assert_eq!(why(AccountLocks::default()), "");
        let compliance = AccountLocks { compliance_until: Some(UNTIL), ..AccountLocks::default() };
        assert!(why(compliance.clone()).contains("compliance retention until 2027-01-15T08:00:00Z. Nothing"));
        let all = AccountLocks { governance_until: Some(UNTIL), legal_holds: 2, ..compliance.clone() };
        assert!(why(all).contains("Z, governance retention until 2027-01-15T08:00:00Z, legal holds on 2 versions."));
        let next = Some("b/0/k".to_owned());
        assert!(why(AccountLocks { next: next.clone(), ..compliance }).contains("at least until 2027"));
        assert!(why(AccountLocks { next, ..AccountLocks::default() }).contains("too many versions"));
    }

    #[tokio::test]
    async fn an_account_with_locked_data_is_not_purged_and_nothing_of_it_changes() {
        let world = World::start().await;
        let body = json!({ "name": "Ada", "email": "ada@example.com" });
        let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
        let account = format!("/v1/accounts/{}", created["account_id"].as_str().expect("an id"));
        let purge = async || world.call(Method::POST, &format!("{account}/purge"), None).await;
        world.cell.lock().locks.compliance_until = Some(UNTIL);
        let (status, refused) = purge().await;
        assert_eq!(status, StatusCode::CONFLICT, "{refused}");
        assert!(refused["message"].as_str().is_some_and(|why| why.contains("2027-01-15T08:00:00Z")), "{refused}");
        assert_eq!(world.call(Method::GET, &account, None).await.1["state"], "active");
        world.cell.lock().locks = AccountLocks::default();
        assert_eq!(purge().await.0, StatusCode::ACCEPTED);
    }

    #[tokio::test]
    async fn a_cell_that_refuses_to_delete_an_account_cannot_be_removed() {
        let world = World::start().await;
        let body = json!({ "name": "Ada", "email": "ada@example.com" });
        let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
        let account = format!("/v1/accounts/{}", created["account_id"].as_str().expect("an id"));
        // The account has a bucket there that the directory does not know.
        world.cell.lock().broken = Some(StatusCode::CONFLICT);
        assert_eq!(world.call(Method::DELETE, &account, None).await.0, StatusCode::CONFLICT);
        assert_ne!(world.call(Method::POST, "/v1/cells/c1/drain", None).await.1["state"], "draining");
        for step in ["retire", "teardown"] {
            let (status, refused) = world.call(Method::POST, &format!("/v1/cells/c1/{step}"), None).await;
            assert_eq!(status, StatusCode::CONFLICT, "{step}: {refused}");
            assert!(refused["message"].as_str().is_some_and(|why| why.contains("1 account")), "{refused}");
        }
    }
}
