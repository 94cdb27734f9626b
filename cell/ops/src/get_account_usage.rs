//! GetAccountUsage: returns the usage and quotas of the caller's account, and one page of the usage history of its
//! buckets.

use super::{Caller, NodeContext, OpError, Owner, authorise::authorise_in_account, context::run_blocking};
use bulkhead_cell_index::{
    bookkeeping::AccountTotals,
    command::Rejection,
    metering::{self, Hour},
    queue,
    record::BucketId,
    unsent,
};
use bulkhead_cell_limits::{
    BUCKETS_PER_ACCOUNT_MAX,
    usage::{USAGE_PAGE_BUCKET_HOURS_MAX, USAGE_PAGE_BUCKETS_MAX},
};
use bulkhead_model::{
    AccountId, EffectiveLimits, Timestamp,
    api::usage::{BucketUsageReport, QueueUsage},
};
use bulkhead_s3::Call;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The length of one history period in hours: 1 or 24.
    pub period_hours: u32,
    /// The number of periods to return, ending with the current one. With 0, the response has no history.
    pub period_count: u32,
    /// The id of the bucket at which the page of the history begins.
    pub first_bucket: BucketId,
    pub max_buckets: usize,
}

/// The body of the response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Response {
    pub account_id: AccountId,
    pub display_name: String,
    pub bytes: QuotaUsage,
    pub objects: QuotaUsage,
    pub buckets: QuotaUsage,
    /// The account's size after deduplication.
    pub stored_bytes: u64,
    pub queues: Option<QueueUsage>,
    pub limits: EffectiveLimits,
    /// The start time of each period, followed by the end time of the last period.
    #[serde(rename = "bounds")]
    pub period_bounds: Vec<Timestamp>,
    pub history: Vec<BucketUsageReport>,
    pub next_continuation_token: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct QuotaUsage {
    pub used: u64,
    pub quota: Option<u64>,
}

/// Returns the account's usage. `limits` are the account's rate limits.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] if the caller lacks permission.
pub async fn run(
    node: &NodeContext,
    caller: &Caller,
    request: Request,
    limits: EffectiveLimits,
) -> Result<Response, OpError> {
    authorise_in_account(caller, Call::GetAccountUsage.permission(), "arn:aws:s3:::*")?;
    if request.page_size() > 0 {
        // The history contains bucket names, so also require the permission to list buckets. `s3:Get*` alone must not
        // reveal the names.
        authorise_in_account(caller, Call::ListBuckets.permission(), "arn:aws:s3:::*")?;
    }

    let view = node.linearizable_view(caller).await?;
    let account = caller.account;
    let queues = queue::usage::for_account(view.reader(), &node.capacity, account)?;
    let period_bounds = request.period_bounds(Hour::containing(node.env.clock.wall_time()));
    run_blocking(node, move || {
        let totals = view.account_totals(account)?;
        let settings = view.account_settings(account)?;
        let buckets_max = settings.buckets_max.unwrap_or(BUCKETS_PER_ACCOUNT_MAX).min(BUCKETS_PER_ACCOUNT_MAX);
        let (mut history, next_bucket) = match request.page_size() {
            0 => (Vec::new(), None),
            page_size => metering::usage_page(view.reader(), account, &period_bounds, request.first_bucket, page_size)?,
        };

        history.retain(|bucket_usage| !bucket_usage.bucket.as_deref().is_some_and(unsent::is_hidden_bucket));
        Ok(Response {
            account_id: account,
            display_name: Owner::load(&view, account)?.display_name,
            bytes: QuotaUsage { used: totals.usage.bytes, quota: settings.bytes_max },
            objects: QuotaUsage { used: totals.usage.objects, quota: settings.objects_max },
            buckets: QuotaUsage { used: totals.bucket_count, quota: Some(buckets_max) },
            stored_bytes: metering::account_sizes(view.reader(), account)?
                .ok_or(Rejection::NoSuchAccount)?
                .stored_bytes,
            queues,
            limits,
            period_bounds: period_bounds.into_iter().map(Hour::start_time).collect(),
            history,
            next_continuation_token: next_bucket.map(|bucket| bucket.0.to_string()),
        })
    })
    .await
}

/// Returns the account's totals for `mc admin info`.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] if the caller lacks permission.
pub async fn server_info_totals(node: &NodeContext, caller: &Caller) -> Result<AccountTotals, OpError> {
    authorise_in_account(caller, "admin:ServerInfo", "arn:aws:s3:::*")?;
    let view = node.linearizable_view(caller).await?;
    Ok(view.account_totals(caller.account)?)
}

impl Request {
    fn period_bounds(self, now: Hour) -> Vec<Hour> {
        let end = (now.0 + 1).next_multiple_of(self.period_hours);
        (0..=self.period_count)
            .rev()
            .map(|periods_ago| Hour(end.saturating_sub(periods_ago * self.period_hours)))
            .collect()
    }

    /// Returns the number of buckets on a page. The longer the history, the fewer buckets a page has, so that the work
    /// for one request stays bounded.
    fn page_size(self) -> usize {
        let buckets_within_work_limit =
            USAGE_PAGE_BUCKET_HOURS_MAX.checked_div(self.period_count * self.period_hours).unwrap_or(0);
        self.max_buckets.min(USAGE_PAGE_BUCKETS_MAX).min(buckets_within_work_limit as usize)
    }
}
