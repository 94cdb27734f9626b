//! ListBuckets: the caller's buckets in the order of their names.

use super::{Caller, NodeContext, OpError, Owner, authorise::authorise_in_account};
use bulkhead_cell_index::{
    list::{BucketsPage, BucketsQuery},
    record::Bucket,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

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
    authorise_in_account(caller, Call::ListBuckets.permission(), "arn:aws:s3:::*")?;
    let view = node.linearizable_view(caller).await?;
    let owner = Owner::load(&view, caller.account)?;
    let Request { prefix, start_after, entries_max } = request;
    let query = BucketsQuery {
        prefix: prefix.as_deref().unwrap_or_default(),
        after: start_after.as_deref().max(Some(bulkhead_cell_index::unsent::NAME_AFTER_HIDDEN_BUCKETS)),
        max_buckets: entries_max.unwrap_or(usize::MAX),
    };

    let BucketsPage { buckets, next_marker } = view.list_buckets(caller.account, &query)?;
    let to_entry =
        |(name, bucket): (String, Bucket)| Entry { name, created_at: bucket.created_at, location: bucket.location };
    Ok(Response { owner, buckets: buckets.into_iter().map(to_entry).collect(), next_marker })
}
