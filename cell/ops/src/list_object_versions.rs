//! ListObjectVersions: returns one page of a bucket's versions and delete markers, ordered by key and then from newest
//! to oldest.

use super::{Caller, NodeContext, OpError, Owner, bucket, context::run_listing};
use bulkhead_cell_index::{
    list::{VersionsPage, VersionsQuery},
    version::ClientVersionId,
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_s3::Call;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    /// Only keys that begin with this prefix are listed. An empty prefix selects all keys.
    pub prefix: String,
    /// The delimiter that groups keys into common prefixes. It is never an empty string.
    pub delimiter: Option<String>,
    /// The listing starts after this key or common prefix.
    pub key_marker: Option<String>,
    /// Together with a key marker, starts the listing after this version of the key.
    pub version_marker: Option<ClientVersionId>,
    /// The maximum number of versions and common prefixes combined, capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub entries_max: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub page: VersionsPage,
    pub owner: Owner,
}

/// # Errors
/// Fails with `NoSuchBucket` if the bucket does not exist.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = bucket::find_and_authorise(&view, caller, Call::ListObjectVersions, &request.bucket)?;
    let owner = Owner::load(&view, bucket.owner)?;

    // Run the listing on a blocking thread, because it reads from disk for each key.
    let page = run_listing(node, caller, move || {
        let query = VersionsQuery {
            prefix: &request.prefix,
            delimiter: request.delimiter.as_deref(),
            key_marker: request.key_marker.as_deref(),
            version_marker: request.version_marker,
            max_versions: request.entries_max.min(LIST_KEYS_MAX),
        };
        Ok(view.list_versions(bucket.id, &query)?)
    });

    let page = page.await?;
    metrics::counter!("bulkhead_cell_list_entries_touched_total").increment(page.visited_entries);
    Ok(Response { page, owner })
}
