//! The calls with which `bulkhead import` [opens and inspects a bucket](bulkhead_model::api::import). The index's state
//! machine decides who may write to it.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::{run_blocking, unexpected_response_error},
};
use bulkhead_cell_index::{
    bucket_import::{BucketImportAction, BucketImportCommand},
    command::{Command, CommandResponse, Rejection},
    keys,
    list::{VersionPageMarker, VersionsQuery},
    record::Bucket,
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_model::{
    AccessKeyId,
    api::import::{BucketImport, SOURCE_BYTES_MAX},
};
use bulkhead_s3::Call;

/// Returns the stored id of the caller's import key.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] for any other caller.
pub fn require_import_key(caller: &Caller) -> Result<&AccessKeyId, OpError> {
    let message = "Only an operator can import objects, with `bulkhead import`.";
    caller.import_key().ok_or_else(|| OpError::AccessDenied(Some(message.into())))
}

/// Returns the bucket, if the caller is an import key of its account.
///
/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub fn find_for_importer(view: &IndexView, caller: &Caller, bucket_name: &str) -> Result<Bucket, OpError> {
    require_import_key(caller)?;
    let bucket = view.bucket(bucket_name)?.ok_or(Rejection::NoSuchBucket)?;
    if caller.belongs_to(bucket.owner) { Ok(bucket) } else { Err(OpError::AccessDenied(None)) }
}

/// Marks an import key's change to a bucket as such. The state machine accepts it only while that key has the bucket
/// open.
pub(super) fn wrap_command(caller: &Caller, command: Command) -> Command {
    let Some(key) = caller.import_key().filter(|_| command.changed_bucket().is_some()) else { return command };
    let origin = caller.version_origin.as_deref().copied();
    let action = BucketImportAction::Write { origin, command: Box::new(command) };
    Command::BucketImport(Box::new(BucketImportCommand { key: key.clone(), action }))
}

/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub async fn get_state(node: &NodeContext, caller: &Caller, bucket: &String) -> Result<Option<BucketImport>, OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = match caller.import_key() {
        Some(_) => find_for_importer(&view, caller, bucket)?,
        None => bucket::find_and_authorise(&view, caller, Call::GetBucketImport, bucket)?,
    };

    let record = keys::buckets::import(bucket.id).get(view.reader())?;
    Ok(record.map(|record| BucketImport { source: record.source, is_open: record.is_open }))
}

/// Opens the bucket for the caller, or finishes its import.
///
/// # Errors
/// Fails with `BucketNotEmpty`, `BucketImportInProgress` or `NoBucketImport`, or like [`find_for_importer`].
pub async fn set_state(node: &NodeContext, caller: &Caller, bucket: &str, state: BucketImport) -> Result<(), OpError> {
    let key = require_import_key(caller)?.clone();
    let BucketImport { source, is_open } = state;
    if !(1..=SOURCE_BYTES_MAX).contains(&source.len()) {
        return Err(OpError::InvalidRequest("The name of the source must be 1 to 1,024 bytes long."));
    }

    let bucket = find_for_importer(&node.linearizable_view(caller).await?, caller, bucket)?.id;
    let action = BucketImportAction::SetState { bucket, source, is_open };
    let command = Command::BucketImport(Box::new(BucketImportCommand { key, action }));
    match node.execute(caller, caller.request_id, command, caller.deadline).await? {
        CommandResponse::Ok => Ok(()),
        other => Err(unexpected_response_error(&other)),
    }
}

/// Like ListObjectVersions without a delimiter, but returns the whole record of each version with its key.
///
/// # Errors
/// Fails like [`find_for_importer`].
pub async fn list_versions(
    node: &NodeContext,
    caller: &Caller,
    request: super::list_object_versions::Request,
) -> Result<(Vec<(String, StoredVersion)>, Option<VersionPageMarker>), OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = find_for_importer(&view, caller, &request.bucket)?;

    run_blocking(node, move || {
        let query = VersionsQuery {
            prefix: &request.prefix,
            delimiter: None,
            key_marker: request.key_marker.as_deref(),
            version_marker: request.version_marker,
            max_versions: request.entries_max.clamp(1, LIST_KEYS_MAX),
        };
        let page = view.list_versions(bucket.id, &query)?;

        let mut versions = Vec::with_capacity(page.versions.len());
        for entry in page.versions {
            let version_id = entry.version.client_version_id();
            let stored_version = view.version(&bucket, &entry.key, Some(version_id))?;
            let missing = || OpError::Internal(format!("version {version_id} is listed, but cannot be found"));
            versions.push((entry.key, stored_version.ok_or_else(missing)?));
        }
        Ok((versions, page.next_marker))
    })
    .await
}
