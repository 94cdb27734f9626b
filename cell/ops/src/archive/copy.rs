//! CopyObjects: copies objects by reference in one command, without reading their bytes.

use super::{
    ArchiveError, BatchResults, CallerBucket, admit_stage,
    batch::{WriteOptions, run_concurrently},
    require_distinct_keys,
};
use crate::{
    Caller, NodeContext, OpError,
    authorise::authorise,
    bucket,
    context::{recorded_outcome, unexpected_response_error},
    data_keys::{self, EncryptionMethod},
    etag, space_wait, staged_data, validate,
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::{
    apply::condition,
    command::{Command, CommandResponse, WriteCondition},
    encryption::{Encryption, EncryptionKeyKind},
    manifest,
    record::{Layout, Object},
    sharing::{ObjectCopy, SharedWriteCommand},
};
use bulkhead_cell_limits::{COST_COMMIT, dedup::WRITE_MANIFEST_BYTES_MAX};
use bulkhead_pieces::messages::{CopyObjects, etags_digest};
use bulkhead_policy::{ConditionValueList, Key};
use bulkhead_s3::Call;
use futures::FutureExt as _;

pub enum Response {
    Copied,
    /// Nothing was copied. Contains the ETag of each source that could have been copied, and the error of each other
    /// source.
    Rejected(BatchResults<String>),
}

/// Returns the source and destination keys of a request.
///
/// # Errors
/// Fails if a key is invalid or repeated.
pub fn key_pairs(
    CopyObjects { source_prefix, target_prefix, names, .. }: &CopyObjects,
) -> Result<Vec<[String; 2]>, OpError> {
    let mut pairs = Vec::new();
    for name in names {
        let pair = [source_prefix, target_prefix].map(|prefix| format!("{prefix}{name}"));
        pair.iter().try_for_each(|key| validate::check_key(key))?;
        pairs.push(pair);
    }
    require_distinct_keys(pairs.iter().flatten())?;
    Ok(pairs)
}

/// # Errors
/// After any error other than [`OpError::OutcomeUnknown`], nothing was copied.
pub async fn run(
    node: &NodeContext,
    caller: &Caller,
    options: &WriteOptions,
    keys: Vec<[String; 2]>,
    expected_etags_digest: [u8; 32],
) -> Result<Response, OpError> {
    let to_response = |result| {
        if result == CommandResponse::Ok { Ok(Response::Copied) } else { Err(unexpected_response_error(&result)) }
    };
    let bucket = &CallerBucket::open(node, caller, &options.bucket).await?;
    if let Some(outcome) = recorded_outcome(&bucket.view, caller)? {
        return to_response(outcome?);
    }

    // Return early for an empty batch. Permissions are checked per object, so it would otherwise reach the Raft log
    // without any check.
    if keys.is_empty() {
        return Ok(Response::Copied);
    }

    caller.await_input_before_commit(space_wait::wait_for_index_space(node, caller, 0)).await?;
    let sse_s3_encryption = &Encryption::new(
        node.get_or_create_account_key(caller, bucket.record.owner).await?.id,
        EncryptionKeyKind::Account,
    );
    let _permit = admit_stage(caller, Cost::from_units(COST_COMMIT + keys.len() as u64)).await?;
    let caller = &Caller { call: Some(Call::CopyObject), admission: None, ..caller.clone() };
    let node_context = node.clone();
    let condition = options.condition.clone();
    let authorisation_task = bucket.run_blocking_lookups(node, caller, move |bucket, caller| {
        Ok(authorise_copies(&node_context, bucket, caller, &condition, keys))
    });
    let build_copy = |lookup: Result<AuthorisedCopy, ArchiveError>| async move {
        lookup?.into_object_copy(node, bucket, options, sse_s3_encryption).await
    };
    let copy_futures = authorisation_task.await?.into_iter().map(|lookup| build_copy(lookup).boxed()).collect();
    let copies: BatchResults<ObjectCopy> = run_concurrently(copy_futures).await;
    let etags = copies.iter().flatten().map(|copy| etag::format(&copy.etag)).collect::<Vec<_>>();
    if etags.len() < copies.len() || etags_digest(etags) != expected_etags_digest {
        return Ok(Response::Rejected(copies.into_iter().map(|copy| Ok(etag::format(&copy?.etag))).collect()));
    }

    let condition = options.condition.clone();
    let copies = copies.into_iter().flatten().collect();
    let command =
        Command::WriteWithSharedBlobs(SharedWriteCommand::CopyObjects { bucket: bucket.record.id, condition, copies });
    to_response(node.execute(caller, caller.request_id, command, node.commit_deadline()).await?)
}

/// A copy that the caller is allowed to make. `keys` holds the source key and the destination key.
struct AuthorisedCopy {
    caller: Caller,
    keys: [String; 2],
    source: Object,
}

fn authorise_copies(
    node: &NodeContext,
    bucket: &CallerBucket,
    caller: &Caller,
    condition: &WriteCondition,
    keys: Vec<[String; 2]>,
) -> BatchResults<AuthorisedCopy> {
    let CallerBucket { view, name, record } = bucket;
    let mut manifest_bytes = 0u32;
    let authorise_copy = |[from, to]: [String; 2]| {
        // Check the limit on the total size of the manifests before adding this object, so that a single object of any
        // size can be copied.
        if manifest_bytes >= WRITE_MANIFEST_BYTES_MAX {
            return Err(ArchiveError::BatchTooLarge);
        }

        let caller = caller
            .with_condition_values(ConditionValueList::default().with(&Key::CopySource, [format!("{name}/{from}")]));
        authorise(view, &caller, Call::CopyObject, record, (name, &to).into())?;
        let source = bucket.readable_object(&caller, &from)?;
        if *condition != WriteCondition::default() {
            let current = view.object(record.id, &to).map_err(OpError::from)?;
            condition::check(condition, current.map(|object| object.etag)).map_err(OpError::from)?;
        }

        let runs = source.runs(0..source.len);
        if let Layout::Segments(segments) = &source.layout {
            manifest_bytes = manifest_bytes
                .saturating_add(manifest::estimated_metadata_size(segments.len(), runs.len() + source.parts.len()));
        }

        if runs.iter().any(|run| staged_data::has_lost_or_damaged_chunk(node, run)) {
            return Err(ArchiveError::NotShareable("its data is damaged"));
        }
        Ok(AuthorisedCopy { caller, keys: [from, to], source })
    };

    keys.into_iter().map(authorise_copy).collect()
}

impl AuthorisedCopy {
    /// Builds the command's entry for this copy. A copy keeps the encryption of its source, so this fails unless a PUT
    /// of the destination would choose the same encryption.
    async fn into_object_copy(
        self,
        node: &NodeContext,
        bucket: &CallerBucket,
        options: &WriteOptions,
        sse_s3_encryption: &Encryption,
    ) -> Result<ObjectCopy, ArchiveError> {
        let Self { caller, keys: [from, to], source } = self;
        let new_encryption = match options.encryption.method {
            Some(EncryptionMethod::SseS3) => Some(sse_s3_encryption.clone()),
            None if !bucket.record.encryption.has_default_kms_key() => Some(sse_s3_encryption.clone()),
            Some(EncryptionMethod::SseKms { .. } | EncryptionMethod::SseC(_)) | None => {
                bucket.data_key(node, &caller, &from, &source).boxed().await?;
                let target =
                    bucket::authorise_write(node, &caller, Call::CopyObject, (&bucket.name, &to)).boxed().await?;
                let new_encryption =
                    data_keys::select_key_for_write(node, &caller, &target, &options.encryption, true).boxed().await?;
                Some(new_encryption.key.encryption)
            }
        };

        match source.encryption.zip(new_encryption) {
            Some((source_encryption, target_encryption))
                if source_encryption.account_key_id == target_encryption.account_key_id
                    && source_encryption.key_kind == target_encryption.key_kind =>
            {
                Ok(ObjectCopy { from, to, etag: source.etag, modified_at: source.modified_at })
            }
            Some(_) | None => Err(ArchiveError::NotShareable("the copy would have another encryption key")),
        }
    }
}
