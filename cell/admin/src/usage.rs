//! What accounts have used, by the hour.

use super::{
    Admin,
    accounts::{id, json},
    error::AdminError,
};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, Query, State},
};
use bulkhead_cell_index::{
    holdings,
    metering::{self, HOUR_MS, Hour},
    queue,
};
use bulkhead_cell_limits::usage::{PERIODS_MAX, USED_ACCOUNTS_PER_ANSWER};
use bulkhead_model::{
    AccountId,
    api::usage::{AskUsage, UsedAccount},
};
use serde::Deserialize;

/// `POST /admin/v1/accounts/{account}/usage`
pub(super) async fn of_account(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<Json<UsedAccount>, AdminError> {
    let account = id::<AccountId>(&account)?;
    let bounds = bounds(&body)?;
    let capacity = admin.capacity.clone();
    let read = admin.query(move |view| {
        let Some(record) = view.account(account)? else { return Ok(None) };
        let buckets = metering::usage(view.reader(), account, &bounds)?;
        let queues = queue::usage::of(view.reader(), &capacity, account)?;
        let current = metering::account_sizes(view.reader(), account)?;
        Ok(Some(UsedAccount { account_id: account, display_name: record.display_name, buckets, queues, current }))
    });
    Ok(Json(read.await?.ok_or(AdminError::NotFound)?))
}

#[derive(Deserialize)]
pub(super) struct After {
    after: Option<AccountId>,
}

/// `POST /admin/v1/usage?after=ACCOUNT`: accounts in the order of their ids.
pub(super) async fn of_all(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
    body: Bytes,
) -> Result<Json<Vec<UsedAccount>>, AdminError> {
    let bounds = bounds(&body)?;
    let capacity = admin.capacity.clone();
    let read = admin.query(move |view| {
        let accounts = holdings::names(view.reader(), after, USED_ACCOUNTS_PER_ANSWER)?;
        let used = |(account_id, display_name)| {
            let buckets = metering::usage(view.reader(), account_id, &bounds)?;
            let queues = queue::usage::of(view.reader(), &capacity, account_id)?;
            let current = metering::account_sizes(view.reader(), account_id)?;
            Ok(UsedAccount { account_id, display_name, buckets, queues, current })
        };
        accounts.into_iter().map(used).collect()
    });
    Ok(Json(read.await?))
}

fn bounds(body: &[u8]) -> Result<Vec<Hour>, AdminError> {
    let AskUsage { bounds } = json(body)?;
    let periods = bounds.len().saturating_sub(1);
    if !(1..=PERIODS_MAX).contains(&periods) {
        return Err(AdminError::Invalid(format!("the number of periods must be 1 to {PERIODS_MAX}, not {periods}")));
    }
    if bounds.iter().any(|bound| bound.0 % HOUR_MS != 0) || !bounds.is_sorted_by(|a, b| a < b) {
        return Err(AdminError::Invalid("period boundaries must be whole hours in ascending order".into()));
    }
    Ok(bounds.into_iter().map(Hour::of).collect())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
mod tests {
    use super::{
        super::tests::{ACCOUNT, Node},
        *,
    };
    use bulkhead_cell_index::{command::Command, format::FORMAT_OF_USAGE, metering::Hour, traffic::Served};
    use bulkhead_cell_jobs::{Job as _, usage::KeepUsage};
    use bulkhead_model::ClaimId;
    use bulkhead_s3::Class;
    use http::{Method, StatusCode};
    use serde_json::json;

    #[tokio::test(flavor = "multi_thread")]
    async fn requests_that_a_node_has_served_are_in_the_books_once() {
        let node = Node::formed().await;
        node.put_account(ACCOUNT, 1).await;
        while node.admin.index.replica().version() < FORMAT_OF_USAGE {
            tokio::task::yield_now().await;
        }
        let owner = AccountId::new(100_000_000_001).expect("twelve digits");
        let create =
            Command::CreateBucket { name: "b".into(), owner, claim: ClaimId(1), location: None, changes: Vec::new() };
        node.admin.execute(create).await.expect("there is room");
        let notes = node.admin.calls.traffic.clone();
        let env = node.admin.env.clone();
        let hour = Hour::of(env.clock.wall());
        let served = Served { class: Class::Read, failed: false, is_fault: false, bytes_in: 0, bytes_out: 7 };
        notes.note(hour, Some("b"), None, served);
        notes.note(hour, Some("b"), None, Served { failed: true, is_fault: true, ..served });
        notes.note(hour, Some("of nobody"), None, served);
        notes.note(hour, None, Some(owner), Served { class: Class::List, ..served });
        let mut job = KeepUsage::new(notes, node.admin.index.clone(), env);
        for _ in 0..2 {
            job.step().await.expect("the cell is up");
        }
        let bounds = [hour.begins(), Hour(hour.0 + 1).begins()];
        let path = format!("{ACCOUNT}/usage");
        let (status, body) = node.call(Method::POST, &path, Some(json!({ "bounds": bounds }))).await;
        let used: UsedAccount = serde_json::from_slice(&body).expect("usage");
        let shown: Vec<_> = used.buckets.iter().map(|one| (one.bucket.as_deref(), one.periods[0].traffic)).collect();
        let counted =
            |of| shown.iter().find(|(bucket, _)| *bucket == of).map(|(_, of)| (of.reads, of.lists, of.errors));
        assert_eq!((status, counted(Some("b")), counted(None)), (StatusCode::OK, Some((2, 0, 1)), Some((0, 1, 0))));
        assert_eq!(used.sum()[0].traffic.faults, 1);
        let (_, all) = node.call(Method::POST, "/admin/v1/usage", Some(json!({ "bounds": bounds }))).await;
        assert_eq!(serde_json::from_slice::<Vec<UsedAccount>>(&all).expect("a page"), [used]);

        for wrong in [json!([]), json!([0]), json!([0, 1]), json!([3_600_000, 0])] {
            let (status, _) = node.call(Method::POST, &path, Some(json!({ "bounds": wrong }))).await;
            assert_eq!(status, StatusCode::BAD_REQUEST, "{wrong}");
        }
    }
}
