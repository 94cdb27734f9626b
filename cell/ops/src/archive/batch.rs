//! PutObjects and GetObjects: many small objects in one request. Each succeeds or fails by itself.

use super::{ArchiveError, OwnBucket, Results, require_distinct, stage, without_budgets};
use crate::{
    Caller, NodeContext, OpError,
    body::{Body, StatedChecksum},
    budget::Share,
    data_keys::RequestedEncryption,
    etag, put_object,
    store::{self, Content},
};
use bulkhead_cell_admission::cost::{Cost, Declared};
use bulkhead_cell_index::{
    command::{Condition, Refusal},
    record::{ChecksumAlgorithm, Object},
};
use bulkhead_cell_limits::archive::{BATCH_TIME_MAX, ITEMS_IN_FLIGHT_MAX};
use bulkhead_model::refusal::Reason;
use bulkhead_pieces::{limits::BATCH_BYTES_MAX, messages::Fetched};
use bulkhead_s3::Work;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};

/// The settings for all objects that a batch writes.
#[derive(Debug, Clone)]
pub struct Writes {
    pub bucket: String,
    pub condition: Condition,
    pub encryption: RequestedEncryption,
}

/// Returns the ETags. The caller holds the memory for the objects and their encrypted copies.
///
/// # Errors
/// When the whole batch is refused.
pub async fn put(
    cell: &NodeContext,
    caller: &Caller,
    writes: &Writes,
    objects: Vec<(String, Bytes)>,
) -> Result<Results<String>, ArchiveError> {
    require_distinct(objects.iter().map(|(key, _)| key))?;
    if objects.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > BATCH_BYTES_MAX {
        return Err(ArchiveError::BatchTooLarge);
    }
    OwnBucket::open(cell, caller, &writes.bucket).await?;
    let (cell, end) = (&without_budgets(cell), cell.env.clock.now() + BATCH_TIME_MAX);
    let put = |n, key, bytes| async move {
        if cell.env.clock.now() > end {
            return Err(OpError::Overloaded(Reason::Deadline).into());
        }
        let mut body = Body::from_bytes(bytes);
        body.stated.checksum = Some(StatedChecksum::unstated(ChecksumAlgorithm::Crc64Nvme));
        let _held = stage(caller, Cost::of(Work::Store, &Declared { body: body.len, keys: None })).await?;
        let request = caller.nth_request(n);
        let deadline = cell.commit_deadline();
        let caller = Caller { request, deadline, admitted: None, ..caller.clone() };
        let Writes { bucket, condition, encryption } = writes.clone();
        let request = put_object::Request { condition, encryption, ..put_object::Request::new(bucket, key, body) };
        match put_object::run(cell, &caller, request).boxed().await {
            // The router cannot resend a part of a batch.
            Err(OpError::Refused(Refusal::Moved { .. })) => Err(OpError::Overloaded(Reason::AccountMoves).into()),
            put => Ok::<_, ArchiveError>(etag::show(&put?.etag)),
        }
    };
    let puts = objects.into_iter().enumerate().map(|(n, (key, bytes))| put(n, key, bytes).boxed()).collect();
    Ok(run_all(puts).await)
}

/// Returns the objects, and the memory for them and for the response.
///
/// # Errors
/// When the whole batch is refused.
pub async fn get(
    cell: &NodeContext,
    caller: &Caller,
    bucket: &str,
    keys: Vec<String>,
) -> Result<(Results<Fetched>, Share), OpError> {
    let bucket = &OwnBucket::open(cell, caller, bucket).await?;
    let held = stage(caller, Cost::units_of(keys.len() as u64)).await?;
    let found = bucket.look_up(cell, caller, |bucket, caller| Ok(select(bucket, caller, keys))).await?;
    drop(held);
    let bytes: u64 = found.iter().flatten().map(|(_, object)| object.len).sum();
    let share = cell.budgets.outgoing.of(caller.account).take_up_to(2 * bytes).await?;
    let cell = &without_budgets(cell);
    let fetch = |found: Result<(String, Object), ArchiveError>| async move {
        let (key, object) = found?;
        let data_key = bucket.data_key(cell, caller, &key, &object).boxed().await?;
        let etag = etag::show(&object.etag);
        let all = 0..object.len;
        let slices = store::read(cell, caller, &bucket.view, Content::of(object, data_key), all).await?;
        let slices: Vec<Bytes> = slices.try_collect().await.map_err(|fault| fault.0)?;
        Ok::<_, ArchiveError>(Fetched { etag, bytes: slices.concat().into() })
    };
    let fetches = found.into_iter().map(|found| fetch(found).boxed()).collect();
    Ok((run_all(fetches).await, share))
}

/// The objects that the caller may read and that fit in the response.
fn select(bucket: &OwnBucket, caller: &Caller, keys: Vec<String>) -> Results<(String, Object)> {
    let mut room = BATCH_BYTES_MAX as u64;
    let select = |key: String| {
        crate::validate::key(&key)?;
        let object = bucket.readable(caller, &key)?;
        room = room.checked_sub(object.len).ok_or(ArchiveError::BatchTooLarge)?;
        Ok((key, object))
    };
    keys.into_iter().map(select).collect()
}

/// Runs a few items at a time, and returns their results in order.
pub(super) fn run_all<'i, T: Send + 'i>(items: Vec<BoxFuture<'i, T>>) -> BoxFuture<'i, Vec<T>> {
    stream::iter(items).buffered(ITEMS_IN_FLIGHT_MAX).collect().boxed()
}
