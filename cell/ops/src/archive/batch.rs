//! PutObjects and GetObjects: many small objects in one request. Each object succeeds or fails independently.

use super::{ArchiveError, BatchResults, CallerBucket, admit_stage, require_distinct_keys, with_unlimited_budgets};
use crate::{
    Caller, NodeContext, OpError,
    blob_io::{self, ObjectData},
    body::{Body, DeclaredChecksum},
    data_keys::RequestedEncryption,
    etag,
    memory_budget::MemoryReservation,
    put_object,
};
use bulkhead_cell_admission::cost::{Cost, DeclaredRequestSize};
use bulkhead_cell_index::{
    command::{Rejection, WriteCondition},
    record::{ChecksumAlgorithm, Object},
};
use bulkhead_cell_limits::archive::{BATCH_TIME_MAX, ITEMS_IN_FLIGHT_MAX};
use bulkhead_model::rejection::Reason;
use bulkhead_pieces::{limits::BATCH_BYTES_MAX, messages::FetchedObject};
use bulkhead_s3::WorkKind;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};

/// The settings for all objects that a batch writes.
#[derive(Debug, Clone)]
pub struct WriteOptions {
    pub bucket: String,
    pub condition: WriteCondition,
    pub encryption: RequestedEncryption,
}

/// Writes the objects and returns their ETags. Memory must already be reserved for the objects and their encrypted
/// copies.
///
/// # Errors
/// Fails if the whole batch is rejected.
pub async fn put(
    node: &NodeContext,
    caller: &Caller,
    options: &WriteOptions,
    objects: Vec<(String, Bytes)>,
) -> Result<BatchResults<String>, ArchiveError> {
    require_distinct_keys(objects.iter().map(|(key, _)| key))?;
    if objects.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > BATCH_BYTES_MAX {
        return Err(ArchiveError::BatchTooLarge);
    }

    CallerBucket::open(node, caller, &options.bucket).await?;
    let batch_deadline = node.env.clock.now() + BATCH_TIME_MAX;
    let node = &with_unlimited_budgets(node);
    let put_one = |n, key, bytes| async move {
        if node.env.clock.now() > batch_deadline {
            return Err(OpError::Overloaded(Reason::Deadline).into());
        }

        let mut body = Body::from_bytes(bytes);
        body.declared_digests.checksum = Some(DeclaredChecksum::without_expected_value(ChecksumAlgorithm::Crc64Nvme));
        let _permit = admit_stage(
            caller,
            Cost::for_request(WorkKind::StoreBody, &DeclaredRequestSize { body_bytes: body.len, max_keys: None }),
        )
        .await?;
        let request_id = caller.nth_request_id(n);
        let deadline = node.commit_deadline();
        let caller = Caller { request_id, deadline, admission: None, ..caller.clone() };
        let WriteOptions { bucket, condition, encryption } = options.clone();
        let request = put_object::Request { condition, encryption, ..put_object::Request::new(bucket, key, body) };

        match put_object::run(node, &caller, request).boxed().await {
            // Report a retryable error for this object instead of `AccountMoved`, because the router cannot resend only
            // a part of a batch to the new cell.
            Err(OpError::Rejected(Rejection::AccountMoved { .. })) => {
                Err(OpError::Overloaded(Reason::AccountMoving).into())
            }
            result => Ok::<_, ArchiveError>(etag::format(&result?.etag)),
        }
    };

    let puts = objects.into_iter().enumerate().map(|(n, (key, bytes))| put_one(n, key, bytes).boxed()).collect();
    Ok(run_concurrently(puts).await)
}

/// Returns the objects, and the share of the memory budget that is reserved for them and for the response.
///
/// # Errors
/// Fails if the whole batch is rejected.
pub async fn get(
    node: &NodeContext,
    caller: &Caller,
    bucket: &str,
    keys: Vec<String>,
) -> Result<(BatchResults<FetchedObject>, MemoryReservation), OpError> {
    let bucket = &CallerBucket::open(node, caller, bucket).await?;
    let permit = admit_stage(caller, Cost::from_units(keys.len() as u64)).await?;
    let lookups =
        bucket.run_blocking_lookups(node, caller, |bucket, caller| Ok(look_up_objects(bucket, caller, keys))).await?;
    drop(permit);

    let bytes: u64 = lookups.iter().flatten().map(|(_, object)| object.len).sum();
    let memory_reservation = node.memory_budgets.outgoing.for_account(caller.account).acquire_up_to(2 * bytes).await?;
    let fetch = |lookup: Result<(String, Object), ArchiveError>| async move {
        let (key, object) = lookup?;
        let data_key = bucket.data_key(node, caller, &key, &object).boxed().await?;
        let etag = etag::format(&object.etag);
        let range = 0..object.len;
        let slices =
            blob_io::read_internally(node, caller, &bucket.view, ObjectData::from_object(object, data_key), range)
                .await?;
        let slices: Vec<Bytes> = slices.try_collect().await.map_err(|error| error.0)?;
        Ok::<_, ArchiveError>(FetchedObject { etag, bytes: slices.concat().into() })
    };

    let fetches = lookups.into_iter().map(|lookup| fetch(lookup).boxed()).collect();
    Ok((run_concurrently(fetches).await, memory_reservation))
}

/// Looks up each key. Returns an error for an object that the caller may not read or that does not fit in the response.
fn look_up_objects(bucket: &CallerBucket, caller: &Caller, keys: Vec<String>) -> BatchResults<(String, Object)> {
    let mut remaining_bytes = BATCH_BYTES_MAX as u64;
    let look_up_object = |key: String| {
        crate::validate::check_key(&key)?;
        let object = bucket.readable_object(caller, &key)?;
        remaining_bytes = remaining_bytes.checked_sub(object.len).ok_or(ArchiveError::BatchTooLarge)?;
        Ok((key, object))
    };
    keys.into_iter().map(look_up_object).collect()
}

/// Runs the futures with limited concurrency, and returns their results in order.
pub(super) fn run_concurrently<'i, T: Send + 'i>(items: Vec<BoxFuture<'i, T>>) -> BoxFuture<'i, Vec<T>> {
    stream::iter(items).buffered(ITEMS_IN_FLIGHT_MAX).collect().boxed()
}
