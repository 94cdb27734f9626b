//! Reports the usage of accounts in the periods that the caller specifies. Each period consists of whole hours.

use super::{AdminState, error::AdminError};
use axum::extract::Query;
use bulkhead_cell_index::{
    inventory,
    metering::{self, HOUR_MS, Hour},
    queue, undo,
};
use bulkhead_cell_limits::usage::{PERIODS_MAX, USAGE_ACCOUNTS_PER_RESPONSE};
use bulkhead_model::{
    AccountId,
    api::usage::{AccountUsageReport, UsageRequest},
};
use serde::Deserialize;

pub(super) async fn for_account(
    admin: AdminState,
    account: AccountId,
    request: UsageRequest,
) -> Result<AccountUsageReport, AdminError> {
    let period_bounds = parse_period_bounds(request)?;
    let capacity = admin.capacity.clone();
    let now = admin.env.clock.wall_time();
    let report_future = admin.run_linearizable_read(move |view| {
        let Some(record) = view.account(account)? else { return Ok(None) };
        let buckets = metering::usage(view.reader(), account, &period_bounds)?;
        let queues = queue::usage::for_account(view.reader(), &capacity, account)?;
        let current_size = metering::account_sizes(view.reader(), account)?;
        Ok(Some(AccountUsageReport {
            account_id: account,
            display_name: record.display_name,
            buckets,
            queues,
            current_size,
            undo_log: undo::reach::of_account(view.reader(), account, now)?,
        }))
    });

    report_future.await?.ok_or(AdminError::NoSuchAccount)
}

#[derive(Deserialize)]
pub(super) struct PageQuery {
    after: Option<AccountId>,
}

/// Returns the usage of the next page of accounts, ordered by id.
pub(super) async fn for_all_accounts(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
    request: UsageRequest,
) -> Result<Vec<AccountUsageReport>, AdminError> {
    let period_bounds = parse_period_bounds(request)?;
    let capacity = admin.capacity.clone();
    let now = admin.env.clock.wall_time();
    let reports_future = admin.run_linearizable_read(move |view| {
        let accounts = inventory::account_names(view.reader(), after, USAGE_ACCOUNTS_PER_RESPONSE)?;
        let build_report = |(account_id, display_name)| {
            let buckets = metering::usage(view.reader(), account_id, &period_bounds)?;
            let queues = queue::usage::for_account(view.reader(), &capacity, account_id)?;
            let current_size = metering::account_sizes(view.reader(), account_id)?;
            let undo_log = undo::reach::of_account(view.reader(), account_id, now)?;
            Ok(AccountUsageReport { account_id, display_name, buckets, queues, current_size, undo_log })
        };
        accounts.into_iter().map(build_report).collect()
    });

    reports_future.await
}

fn parse_period_bounds(UsageRequest { period_bounds }: UsageRequest) -> Result<Vec<Hour>, AdminError> {
    let period_count = period_bounds.len().saturating_sub(1);
    if !(1..=PERIODS_MAX).contains(&period_count) {
        return Err(AdminError::InvalidRequest(format!(
            "the number of periods must be 1 to {PERIODS_MAX}, not {period_count}"
        )));
    }

    if period_bounds.iter().any(|bound| bound.0 % HOUR_MS != 0) || !period_bounds.is_sorted_by(|a, b| a < b) {
        return Err(AdminError::InvalidRequest("period boundaries must be whole hours in ascending order".into()));
    }
    Ok(period_bounds.into_iter().map(Hour::containing).collect())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
mod tests {
    use super::{
        super::tests::{ACCOUNT_PATH, TestNode},
        *,
    };
    use bulkhead_cell_index::{command::Command, metering::Hour, traffic::ServedRequest};
    use bulkhead_cell_jobs::{Job as _, usage::UsageMetering};
    use bulkhead_model::ClaimId;
    use bulkhead_s3::CallClass;
    use http::{Method, StatusCode};
    use serde_json::json;

    #[tokio::test(flavor = "multi_thread")]
    async fn served_requests_are_metered_exactly_once() {
        let node = TestNode::start_with_raft_group().await;
        node.put_account(ACCOUNT_PATH, 1).await;

        let owner = AccountId::new(100_000_000_001).expect("the account id is valid");
        let create =
            Command::CreateBucket { name: "b".into(), owner, claim: ClaimId(1), location: None, changes: Vec::new() };
        node.admin.execute(create).await.expect("the cell has capacity for a bucket");

        let traffic = node.admin.node_context.traffic.clone();
        let env = node.admin.env.clone();
        let hour = Hour::containing(env.clock.wall_time());
        let served_request = ServedRequest {
            class: CallClass::Read,
            has_failed: false,
            is_server_error: false,
            bytes_in: 0,
            bytes_out: 7,
        };
        traffic.record(hour, Some("b"), None, served_request);

        traffic.record(
            hour,
            Some("b"),
            None,
            ServedRequest { has_failed: true, is_server_error: true, ..served_request },
        );

        traffic.record(hour, Some("of nobody"), None, served_request);
        traffic.record(hour, None, Some(owner), ServedRequest { class: CallClass::List, ..served_request });
        let mut job = UsageMetering::new(traffic, node.admin.index.clone(), env);
        for _ in 0..2 {
            job.step().await.expect("the cell is up");
        }

        let period_bounds = [hour.start_time(), Hour(hour.0 + 1).start_time()];
        let path = format!("{ACCOUNT_PATH}/usage");
        let (status, body) = node.call(Method::POST, &path, Some(json!({ "bounds": period_bounds }))).await;
        let usage: AccountUsageReport = serde_json::from_slice(&body).expect("usage");
        let traffic_by_bucket: Vec<_> =
            usage.buckets.iter().map(|bucket| (bucket.bucket.as_deref(), bucket.periods[0].traffic)).collect();

        let counts_for_bucket = |name| {
            traffic_by_bucket
                .iter()
                .find(|(bucket, _)| *bucket == name)
                .map(|(_, traffic)| (traffic.reads, traffic.lists, traffic.errors))
        };

        assert_eq!(
            (status, counts_for_bucket(Some("b")), counts_for_bucket(None)),
            (StatusCode::OK, Some((2, 0, 1)), Some((0, 1, 0)))
        );

        assert_eq!(usage.totals_by_period()[0].traffic.server_errors, 1);
        let (_, all_accounts_body) =
            node.call(Method::POST, "/admin/v1/usage", Some(json!({ "bounds": period_bounds }))).await;
        assert_eq!(serde_json::from_slice::<Vec<AccountUsageReport>>(&all_accounts_body).expect("a page"), [usage]);

        for invalid_bounds in [json!([]), json!([0]), json!([0, 1]), json!([3_600_000, 0])] {
            let (status, _) = node.call(Method::POST, &path, Some(json!({ "bounds": invalid_bounds }))).await;
            assert_eq!(status, StatusCode::BAD_REQUEST, "{invalid_bounds}");
        }
    }
}
