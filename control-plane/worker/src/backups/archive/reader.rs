//! Restores a backup into a cell, either as a copy of the whole account or as selected objects in a bucket.

use super::{
    Archive, BackupError, Chain, SecretsKey,
    chain::{Pack, Page},
};
use crate::limits::backups::{KEYS_MAX, NAMED_MAX, OBJECTS_AT_ONCE};
use bulkhead_api::RestoreOutcome;
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_moves::{
    Link, Pace,
    backup::{Described, LockCall, ObjectRestore, RestoreObject, parse_id},
    call::{Blob, Call, Chunk, Failure, Receipt, Status},
    complete,
    ticket::SealedKey,
};
use bulkhead_service::fail_point::FailPoint;
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Shared, join_all},
    stream,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, HashSet},
    sync::atomic::{AtomicBool, Ordering},
};

/// Reports the progress of a restore.
pub type Progress<'p> = &'p (dyn Fn(&RestoreOutcome) + Sync);

/// The damaged blobs of one page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostBlobs {
    step: usize,
    blobs: Vec<u128>,
}

pub struct Reader<'r> {
    archive: &'r Archive,
    chain: &'r Chain,
    packs: Vec<&'r Pack>,
    link: &'r Link,
    pace: Pace,
    has_found_damage: AtomicBool,
    /// Whether a chunk that the backup has skipped counts as damage. Otherwise its object is restored without it.
    requires_all_chunks: bool,
}

/// Records a skipped item, unless it is already listed.
pub fn leave_out(outcome: &mut RestoreOutcome, what: String) {
    if !outcome.named.contains(&what) {
        outcome.left_out += 1;
        outcome.named.extend((outcome.named.len() < NAMED_MAX).then_some(what));
    }
}

/// The objects that a restore is for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Selection {
    pub bucket: String,
    pub prefix: String,
    pub is_one_key: bool,
    pub into: String,
    pub began: Timestamp,
    /// Lets the cell re-encrypt objects whose account key it has lost.
    #[serde(default)]
    pub secrets: Option<SealedKey>,
}

impl<'r> Reader<'r> {
    pub fn new(archive: &'r Archive, chain: &'r Chain, link: &'r Link, pace: Pace, requires_all_chunks: bool) -> Self {
        Self {
            archive,
            chain,
            packs: chain.packs().collect(),
            link,
            pace,
            has_found_damage: AtomicBool::new(false),
            requires_all_chunks,
        }
    }

    /// Whether a chunk of the backup was damaged or missing.
    pub fn has_found_damage(&self) -> bool {
        self.has_found_damage.load(Ordering::Relaxed)
    }

    async fn chunk(&self, stored: (Blob, u64), chunk: (u32, u32)) -> Result<Bytes, BackupError> {
        let bytes = self.chain.chunk(self.archive, &self.packs, stored, chunk).await;
        self.has_found_damage.fetch_or(matches!(bytes, Err(BackupError::Damaged { .. })), Ordering::Relaxed);
        if self.requires_all_chunks && bytes.as_ref().is_ok_and(Bytes::is_empty) {
            let why = "not in the backup, because it was damaged when the backup was made".into();
            return Err(BackupError::Damaged { file: "the object".into(), why });
        }
        bytes
    }

    /// Makes a call whose receipt may ask for chunks of the page, and gives the cell those.
    async fn send(&self, page: &Page, call: &Call) -> Result<Status, BackupError> {
        let link = self.link.fork();
        self.send_chunks(page, &link, link.call(call).await?).await
    }

    /// Sends the chunks that a receipt asks for to the node that has issued it.
    async fn send_chunks(&self, page: &Page, link: &Link, receipt: Receipt) -> Result<Status, BackupError> {
        let failed = Mutex::new(None);
        let read = |blob: Blob, chunk| {
            let failed = &failed;
            let stored = page.head.blobs.iter().find(|(known, _)| known.id == blob.id).copied();
            async move {
                let stored =
                    stored.ok_or_else(|| Failure::Permanent("a blob is missing from a page of the backup".into()))?;
                let bytes = self.chunk(stored, chunk).await;
                bytes.map(Chunk::new).map_err(|error| Failure::Transient(failed.lock().insert(error).to_string()))
            }
            .boxed()
        };
        let sent = complete(receipt, link, &self.pace, read).await;
        sent.map_err(|failure| failed.lock().take().unwrap_or(failure.into()))
    }

    /// Imports the pages that the copy `began` lacks, without the blobs in `skip`. Stops before any other page with damaged blobs, adds their objects to
    /// `outcome`, and returns the blobs.
    ///
    /// # Errors
    /// When an index is damaged, or the cell or the target fails.
    pub async fn import(
        &self,
        (began, secrets): (Epoch, &SecretsKey),
        mut skip: Option<LostBlobs>,
        outcome: &mut RestoreOutcome,
        progress: Progress<'_>,
    ) -> Result<Option<LostBlobs>, BackupError> {
        let imported = usize::try_from(self.link.status().await?.step).unwrap_or(usize::MAX);
        for (step, place) in (1..).zip(self.chain.pages()).skip(imported) {
            let page = self.chain.page(self.archive, step, place).await?;
            let skipped = skip.take_if(|skip| skip.step == step).map(|skip| skip.blobs);
            let call = {
                let bodies = page.bodies.clone();
                let lost = skipped.clone().unwrap_or_default();
                let step = step as u64;
                let page = page.rows.clone();
                match secrets.clone() {
                    SecretsKey::Sealed(key) => Call::RestoreSealed { began, step, page, bodies, lost, key },
                    SecretsKey::Plain(key) => Call::Restore { began, step, page, bodies, lost, key },
                }
            };
            let status = match self.send(&page, &call).await {
                Err(BackupError::Damaged { .. }) if skipped.is_none() => {
                    return Ok(Some(LostBlobs { step, blobs: self.lost(&page, outcome).await? }));
                }
                sent => sent?,
            };
            if status.step < step as u64 {
                return Err(BackupError::Unavailable("the copy was replaced during the restore".into()));
            }
            FailPoint::BackupStep.pass();
            outcome.objects = status.objects;
            outcome.bytes = status.bytes;
            progress(outcome);
        }
        Ok(None)
    }

    /// Reads all blobs of a page, and returns those that are damaged.
    async fn lost(&self, page: &Page, outcome: &mut RestoreOutcome) -> Result<Vec<u128>, BackupError> {
        let mut lost = Vec::new();
        let mut named = HashSet::new();
        for &(blob, offset) in &page.head.blobs {
            for chunk in blob.chunks() {
                match self.chunk((blob, offset), chunk).await {
                    Ok(_) => {}
                    Err(damage @ BackupError::Damaged { .. }) => {
                        for holder in holders(page, blob.id) {
                            if named.insert(holder.clone()) {
                                leave_out(outcome, format!("{holder}: {damage}"));
                            }
                        }
                        lost.push(blob.id);
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(lost)
    }

    /// Restores each selected object atomically. Reads pages from newest to oldest, so the first entry found for a key is its latest state.
    ///
    /// # Errors
    /// As [`Reader::import`].
    pub async fn put_back(
        &self,
        wanted: &Selection,
        keeps_locks: bool,
        outcome: &mut RestoreOutcome,
        progress: Progress<'_>,
    ) -> Result<(), BackupError> {
        let mut claim = None;
        let mut seen = HashSet::new();
        for (step, place) in self.chain.pages().into_iter().enumerate().rev() {
            let page = self.chain.page(self.archive, step + 1, place).await?;
            let Some(listed) = page.head.catalogue.buckets.iter().find(|listed| listed.name == wanted.bucket) else {
                continue;
            };
            if *claim.get_or_insert(listed.claim) != listed.claim {
                continue;
            }
            let is_wanted =
                |key: &str| if wanted.is_one_key { key == wanted.prefix } else { key.starts_with(&wanted.prefix) };
            let mut is_first = |key: &str| seen.insert(Sha256::digest(key).first_chunk::<16>().copied());
            let objects = listed.objects.iter().filter(|(key, _)| is_wanted(key) && is_first(key));
            let bodies: BTreeMap<_, _> = page.bodies.iter().cloned().collect();
            // An object waits for the first one with each of its blobs, so that the cell receives a shared blob once.
            let mut puts = Vec::new();
            let mut first = BTreeMap::<&String, Shared<BoxFuture<'_, _>>>::new();
            for (key, object) in objects.filter_map(|(key, object)| Some((key, object.as_ref()?))) {
                let earlier: Vec<_> = object.blobs.iter().filter_map(|blob| first.get(&blob.id).cloned()).collect();
                let put = self.put(&page, &bodies, wanted, keeps_locks, (key, object));
                let put = join_all(earlier).then(move |_| put).boxed().shared();
                for blob in &object.blobs {
                    first.entry(&blob.id).or_insert_with(|| put.clone());
                }
                puts.push(put.map(move |put| (key, put)).boxed());
            }
            if seen.len() > KEYS_MAX {
                return Err(BackupError::Refused(format!(
                    "cannot restore more than {KEYS_MAX} keys at once; use --prefix to restore the bucket in parts"
                )));
            }
            let mut puts = stream::iter(puts).buffer_unordered(OBJECTS_AT_ONCE);
            while let Some((key, put)) = puts.next().await {
                match put {
                    Ok(Ok(size)) => (outcome.objects, outcome.bytes) = (outcome.objects + 1, outcome.bytes + size),
                    Ok(Err(why)) => leave_out(outcome, format!("{}/{key}: {why}", wanted.bucket)),
                    Err(damage @ BackupError::Damaged { .. }) => {
                        leave_out(outcome, format!("{}/{key}: {damage}", wanted.bucket))
                    }
                    Err(BackupError::Refused(why)) => {
                        return Err(BackupError::Refused(format!("{}/{key}: {why}", wanted.into)));
                    }
                    Err(error) => return Err(error),
                }
            }
            FailPoint::BackupStep.pass();
            progress(outcome);
        }
        match claim.flatten() {
            None => Err(BackupError::Refused(format!("the backup has no bucket {}", wanted.bucket))),
            Some(_) if outcome.objects + outcome.left_out == 0 => {
                Err(BackupError::Refused(format!("the backup has no such object in bucket {}", wanted.bucket)))
            }
            Some(_) => Ok(()),
        }
    }

    /// Restores one object. Returns its size, or the reason why the cell has skipped it.
    async fn put(
        &self,
        page: &Page,
        bodies: &BTreeMap<u128, Bytes>,
        wanted: &Selection,
        keeps_locks: bool,
        (key, object): (&str, &Described),
    ) -> Result<Result<u64, String>, BackupError> {
        let body = object.body.as_deref().and_then(parse_id).and_then(|origin| bodies.get(&origin).cloned());
        let bucket = wanted.into.clone();
        let key = key.to_owned();
        let began = wanted.began;
        let secrets = wanted.secrets.clone();
        let mut call = RestoreObject { bucket, key, object: object.clone(), body, began, verified: 0, secrets };
        let link = self.link.fork();
        loop {
            let since = self.pace.clock.now();
            let object_call = Box::new(call.clone());
            let request = if keeps_locks {
                Call::Locks(LockCall::Restore(object_call))
            } else {
                Call::RestoreObject(object_call)
            };

            match link.call(&request).await? {
                ObjectRestore::Storing(receipt) => {
                    return self.send_chunks(page, &link, receipt).await.map(|_| Ok(object.size));
                }
                ObjectRestore::Skipped(why) => return Ok(Err(why)),
                ObjectRestore::Intact { next, bytes } => {
                    tokio::time::sleep_until(since + self.pace.of(bytes * OBJECTS_AT_ONCE as u64)).await;
                    let Some(next) = next else { return Ok(Ok(object.size)) };
                    call.verified = next;
                }
            }
        }
    }
}

/// The objects of a page that reference a blob.
fn holders(page: &Page, id: u128) -> Vec<String> {
    let has = |object: &Option<Described>| {
        object.iter().flat_map(|object| &object.blobs).any(|blob| parse_id(&blob.id) == Some(id))
    };
    let mut found = Vec::new();
    for bucket in &page.head.catalogue.buckets {
        found.extend(
            bucket.objects.iter().filter(|(_, object)| has(object)).map(|(key, _)| format!("{}/{key}", bucket.name)),
        );
    }
    if found.is_empty() { vec![format!("a noncurrent version or an upload part (blob {id:x})")] } else { found }
}
