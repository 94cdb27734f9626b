//! CopyObjects: copies objects by reference in one command, without reading their bytes.

use super::{
    ArchiveError, OwnBucket, Results,
    batch::{Writes, run_all},
    require_distinct, stage,
};
use crate::{
    Caller, NodeContext, OpError,
    authorise::authorise,
    bucket,
    context::{replayed, unexpected},
    data_keys::{self, Method},
    etag, store, upgrade, validate, written,
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::{
    apply::condition,
    command::{Command, Condition, Done},
    encryption::{Encryption, KeyKind},
    format::V14,
    manifest,
    record::{Layout, Object},
    sharing::{ObjectCopy, ShareCommand},
};
use bulkhead_cell_limits::{COST_COMMIT, dedup::WRITE_WEIGHT_MAX};
use bulkhead_pieces::messages::{CopyObjects, etags_digest};
use bulkhead_policy::{Key, ValueList};
use bulkhead_s3::Call;
use futures::FutureExt as _;

pub enum Response {
    Copied,
    /// Nothing was copied. Has the ETag of each source that could be.
    Refused(Results<String>),
}

/// The source and destination keys of a request.
///
/// # Errors
/// When a key is invalid or repeated.
pub fn keys(CopyObjects { from, to, names, .. }: &CopyObjects) -> Result<Vec<[String; 2]>, OpError> {
    let mut pairs = Vec::new();
    for name in names {
        let pair = [from, to].map(|prefix| format!("{prefix}{name}"));
        pair.iter().try_for_each(|key| validate::key(key))?;
        pairs.push(pair);
    }
    require_distinct(pairs.iter().flatten())?;
    Ok(pairs)
}

/// # Errors
/// Nothing was copied, unless the error is [`OpError::Unknown`].
pub async fn run(
    cell: &NodeContext,
    caller: &Caller,
    writes: &Writes,
    keys: Vec<[String; 2]>,
    digest: [u8; 32],
) -> Result<Response, OpError> {
    upgrade::require(cell, caller, V14, "CopyObjects").await?;
    let copied = |done| if done == Done::Ok { Ok(Response::Copied) } else { Err(unexpected(&done)) };
    let bucket = &OwnBucket::open(cell, caller, &writes.bucket).await?;
    if let Some(outcome) = replayed(&bucket.view, caller)? {
        return copied(outcome?);
    }
    // An empty batch would reach the log without any permission.
    if keys.is_empty() {
        return Ok(Response::Copied);
    }
    store::check_room(cell)?;
    let sse_s3 = &Encryption::new(cell.account_key(caller, bucket.record.owner).await?.id, KeyKind::Account);
    let _held = stage(caller, Cost::units_of(COST_COMMIT + keys.len() as u64)).await?;
    let caller = &Caller { call: Some(Call::CopyObject), admitted: None, ..caller.clone() };
    let node = cell.clone();
    let condition = writes.condition.clone();
    let found = bucket.look_up(cell, caller, move |bucket, caller| Ok(find(&node, bucket, caller, &condition, keys)));
    let check =
        |found: Result<Item, ArchiveError>| async move { found?.with_same_key(cell, bucket, writes, sse_s3).await };
    let checks = found.await?.into_iter().map(|found| check(found).boxed()).collect();
    let copies: Results<ObjectCopy> = run_all(checks).await;
    let etags = copies.iter().flatten().map(|copy| etag::show(&copy.etag)).collect::<Vec<_>>();
    if etags.len() < copies.len() || etags_digest(etags) != digest {
        return Ok(Response::Refused(copies.into_iter().map(|copy| Ok(etag::show(&copy?.etag))).collect()));
    }
    let condition = writes.condition.clone();
    let copies = copies.into_iter().flatten().collect();
    let command = Command::Share(ShareCommand::CopyObjects { bucket: bucket.record.id, condition, copies });
    copied(cell.execute(caller, caller.request, command, cell.commit_deadline()).await?)
}

/// An authorised copy.
struct Item {
    caller: Caller,
    keys: [String; 2],
    source: Object,
}

fn find(
    cell: &NodeContext,
    bucket: &OwnBucket,
    caller: &Caller,
    condition: &Condition,
    keys: Vec<[String; 2]>,
) -> Results<Item> {
    let OwnBucket { view, name, record } = bucket;
    let mut weight = 0u32;
    let find = |[from, to]: [String; 2]| {
        // The last record may exceed the bound, so that any object can be copied.
        if weight >= WRITE_WEIGHT_MAX {
            return Err(ArchiveError::BatchTooLarge);
        }
        let caller = caller.with_values(ValueList::default().with(&Key::CopySource, [format!("{name}/{from}")]));
        authorise(view, &caller, Call::CopyObject, record, (name, &to).into())?;
        let source = bucket.readable(&caller, &from)?;
        if *condition != Condition::default() {
            let current = view.object(record.id, &to).map_err(OpError::from)?;
            condition::check(condition, current.map(|object| object.etag)).map_err(OpError::from)?;
        }
        let runs = source.runs(0..source.len);
        if let Layout::Segments(segments) = &source.layout {
            weight = weight.saturating_add(manifest::weight(segments.len(), runs.len() + source.parts.len()));
        }
        if runs.iter().any(|run| written::may_be_lost(cell, run)) {
            return Err(ArchiveError::NotShareable("its data is damaged"));
        }
        Ok(Item { caller, keys: [from, to], source })
    };
    keys.into_iter().map(find).collect()
}

impl Item {
    /// A copy keeps the encryption of its source, so that must be the encryption that a PUT would choose.
    async fn with_same_key(
        self,
        cell: &NodeContext,
        bucket: &OwnBucket,
        writes: &Writes,
        sse_s3: &Encryption,
    ) -> Result<ObjectCopy, ArchiveError> {
        let Self { caller, keys: [from, to], source } = self;
        let chosen = match writes.encryption.method {
            Some(Method::Account) => Some(sse_s3.clone()),
            None if !bucket.record.encryption.has_default_key() => Some(sse_s3.clone()),
            Some(Method::Named { .. } | Method::Customer(_)) | None => {
                bucket.data_key(cell, &caller, &from, &source).boxed().await?;
                let target = bucket::for_write(cell, &caller, Call::CopyObject, (&bucket.name, &to)).boxed().await?;
                let chosen = data_keys::choose(cell, &caller, &target, &writes.encryption, true).boxed().await?;
                chosen.key.map(|key| key.encryption)
            }
        };
        match source.encryption.zip(chosen) {
            Some((old, new)) if old.account_key == new.account_key && old.kind == new.kind => {
                Ok(ObjectCopy { from, to, etag: source.etag, modified: source.modified })
            }
            Some(_) | None => Err(ArchiveError::NotShareable("the copy would have another encryption key")),
        }
    }
}
