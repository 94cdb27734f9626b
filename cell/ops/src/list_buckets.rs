//! ListBuckets: the caller's buckets in the order of their names.

use super::{
    Caller, NodeContext, OpError, Owner,
    authorise::{AccessVerdict, authorise_action, authorise_in_account, evaluate_in_account},
};
use bulkhead_cell_index::{
    list::{BucketsPage, BucketsQuery},
    record::Bucket,
    view::IndexView,
};
use bulkhead_model::Timestamp;
use bulkhead_policy::{ConditionValueList, Key};
use bulkhead_s3::Call;

const ALL_BUCKETS_ARN: &str = "arn:aws:s3:::*";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub prefix: Option<String>,
    /// The last name of the previous page.
    pub start_after: Option<String>,
    /// Maximum number of buckets; no limit if absent.
    pub entries_max: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub owner: Owner,
    pub buckets: Vec<Entry>,
    /// [`Request::start_after`] for the next page; `None` if this is the last.
    pub next_marker: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    pub created_at: Timestamp,
    /// `None` means `us-east-1`.
    pub location: Option<String>,
}

/// # Errors
/// Fails if the index cannot be read in time.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    // In MinIO, a caller without this permission sees the buckets that the caller can use.
    let action = Call::ListBuckets.permission();
    let is_filtered = node.uses_minio_conventions(caller)?
        && matches!(
            evaluate_in_account(caller, action, ALL_BUCKETS_ARN),
            AccessVerdict::DecidedByPolicies(decision) if !decision.allowed && !decision.is_explicit_deny()
        );
    if !is_filtered {
        authorise_in_account(caller, action, ALL_BUCKETS_ARN)?;
    }

    let view = node.linearizable_view(caller).await?;
    let owner = Owner::load(&view, caller.account)?;
    let Request { prefix, start_after, entries_max } = request;
    let query = BucketsQuery {
        prefix: prefix.as_deref().unwrap_or_default(),
        after: start_after.as_deref().max(Some(bulkhead_cell_index::unsent::NAME_AFTER_HIDDEN_BUCKETS)),
        max_buckets: entries_max.unwrap_or(usize::MAX),
    };

    let BucketsPage { buckets, next_marker } = if is_filtered {
        usable_buckets(&view, caller, &query).await?
    } else {
        view.list_buckets(caller.account, &query)?
    };
    if is_filtered && buckets.is_empty() {
        authorise_in_account(caller, action, ALL_BUCKETS_ARN)?;
    }

    let to_entry =
        |(name, bucket): (String, Bucket)| Entry { name, created_at: bucket.created_at, location: bucket.location };
    Ok(Response { owner, buckets: buckets.into_iter().map(to_entry).collect(), next_marker })
}

/// Returns a page of the buckets that the caller's own policies allow it to list or locate.
async fn usable_buckets(view: &IndexView, caller: &Caller, query: &BucketsQuery<'_>) -> Result<BucketsPage, OpError> {
    let top_level = ConditionValueList::default().with(&Key::Prefix, [""]).with(&Key::Delimiter, ["/"]);
    let caller = &caller.with_condition_values(top_level);

    // Filter before paginating, so that the marker is never the name of a hidden bucket.
    let all_buckets = view.list_buckets(caller.account, &BucketsQuery { max_buckets: usize::MAX, ..*query })?.buckets;
    let mut buckets = Vec::new();
    for (name, bucket) in all_buckets {
        let is_allowed = |action: &'static str| {
            evaluate_in_account(caller, action, &format!("arn:aws:s3:::{name}")).is_allowed()
                && authorise_action(view, caller, action, &bucket, (&name).into()).is_ok()
        };
        let actions = [Call::ListObjectsV2.permission(), Call::GetBucketLocation.permission()];
        if caller.yield_if_charged(|| actions.into_iter().any(is_allowed)).await {
            buckets.push((name, bucket));
        }
    }

    let has_more = buckets.len() > query.max_buckets;
    buckets.truncate(query.max_buckets);
    let next_marker = buckets.last().filter(|_| has_more).map(|(name, _)| name.clone());
    Ok(BucketsPage { buckets, next_marker })
}
