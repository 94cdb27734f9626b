//! GetAccountUsage: the caller's account against its quotas, and a page of its buckets' metered history.

use super::{Caller, NodeContext, OpError, Owner, authorise::authorise_in_account, context::off_thread};
use bulkhead_cell_index::{
    command::Refusal,
    metering::{self, Hour},
    queue,
    record::BucketId,
    unsent,
};
use bulkhead_cell_limits::{
    BUCKETS_PER_ACCOUNT_MAX,
    usage::{TENANT_BUCKET_HOURS_MAX, TENANT_BUCKETS_MAX},
};
use bulkhead_model::{
    AccountId, Limits, Timestamp,
    api::usage::{QueueUsage, UsedBucket},
};
use bulkhead_s3::Call;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The length of a period: 1 or 24.
    pub period_hours: u32,
    /// The last period is the current one. With 0, the response has no history.
    pub periods: u32,
    /// The first bucket of the page.
    pub from: BucketId,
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
    pub limits: Limits,
    /// The start of each period, and the end of the last.
    pub bounds: Vec<Timestamp>,
    pub history: Vec<UsedBucket>,
    pub next_continuation_token: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct QuotaUsage {
    pub used: u64,
    pub quota: Option<u64>,
}

/// `limits` are the account's rate limits.
///
/// # Errors
/// [`OpError::AccessDenied`].
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request, limits: Limits) -> Result<Response, OpError> {
    authorise_in_account(caller, Call::GetAccountUsage.permission(), "arn:aws:s3:::*")?;
    if request.page_size() > 0 {
        // The history contains the names of buckets, which `s3:Get*` must not reveal.
        authorise_in_account(caller, Call::ListBuckets.permission(), "arn:aws:s3:::*")?;
    }
    let view = cell.view(caller).await?;
    let account = caller.account;
    let queues = queue::usage::of(view.reader(), &cell.capacity, account)?;
    let bounds = request.bounds(Hour::of(cell.env.clock.wall()));
    off_thread(cell, move || {
        let totals = view.account_totals(account)?;
        let quota = view.account_settings(account)?;
        let buckets_max = quota.buckets.unwrap_or(BUCKETS_PER_ACCOUNT_MAX).min(BUCKETS_PER_ACCOUNT_MAX);
        let (mut history, next) = match request.page_size() {
            0 => (Vec::new(), None),
            max => metering::usage_page(view.reader(), account, &bounds, request.from, max)?,
        };
        history.retain(|used| !used.bucket.as_deref().is_some_and(unsent::is_hidden));
        Ok(Response {
            account_id: account,
            display_name: Owner::of(&view, account)?.display_name,
            bytes: QuotaUsage { used: totals.usage.bytes, quota: quota.bytes },
            objects: QuotaUsage { used: totals.usage.objects, quota: quota.objects },
            buckets: QuotaUsage { used: totals.buckets, quota: Some(buckets_max) },
            stored_bytes: metering::account_sizes(view.reader(), account)?.ok_or(Refusal::NoSuchAccount)?.stored_bytes,
            queues,
            limits,
            bounds: bounds.into_iter().map(Hour::begins).collect(),
            history,
            next_continuation_token: next.map(|bucket| bucket.0.to_string()),
        })
    })
    .await
}

impl Request {
    fn bounds(self, now: Hour) -> Vec<Hour> {
        let end = (now.0 + 1).next_multiple_of(self.period_hours);
        (0..=self.periods).rev().map(|back| Hour(end.saturating_sub(back * self.period_hours))).collect()
    }

    /// A longer history has fewer buckets on a page, so that the work stays bounded.
    fn page_size(self) -> usize {
        let affordable = TENANT_BUCKET_HOURS_MAX.checked_div(self.periods * self.period_hours).unwrap_or(0);
        self.max_buckets.min(TENANT_BUCKETS_MAX).min(affordable as usize)
    }
}
