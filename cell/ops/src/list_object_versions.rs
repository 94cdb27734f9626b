//! ListObjectVersions: one page of a bucket's versions and delete markers, by key and then the newest first.

use super::{Caller, NodeContext, OpError, Owner, bucket, context::off_thread};
use bulkhead_cell_index::{
    list::{VersionsPage, VersionsQuery},
    version::VersionName,
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_s3::Call;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    /// Empty for all keys.
    pub prefix: String,
    /// Never `Some("")`.
    pub delimiter: Option<String>,
    /// List only what follows this key or common prefix.
    pub key_marker: Option<String>,
    /// With a key marker: list what follows this version of the key.
    pub version_marker: Option<VersionName>,
    /// Versions and common prefixes together, capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub max: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub page: VersionsPage,
    pub owner: Owner,
}

/// # Errors
/// `NoSuchBucket`.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let view = cell.view(caller).await?;
    let bucket = bucket::in_view(&view, caller, Call::ListObjectVersions, &request.bucket)?;
    let owner = Owner::of(&view, bucket.owner)?;
    // Reads from disk key by key, which would block an async thread.
    let page = off_thread(cell, move || {
        let query = VersionsQuery {
            prefix: &request.prefix,
            delimiter: request.delimiter.as_deref(),
            key_marker: request.key_marker.as_deref(),
            version_marker: request.version_marker,
            max_versions: request.max.min(LIST_KEYS_MAX),
        };
        Ok(view.list_versions(bucket.id, &query)?)
    });
    let page = page.await?;
    metrics::counter!("bulkhead_cell_list_entries_touched_total").increment(page.touched);
    Ok(Response { page, owner })
}
