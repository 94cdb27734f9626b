//! Adds one backup to a chain. Runs on a transfer worker.
//!
//! A worker that has lost contact with the control plane may still be writing. Two writers cannot mix their data, because packs have random names and only
//! one writer can create an index. A writer stops once its follower is unpinned, its chain is removed, or another fleet owns the target.

use super::{
    Archive, BackupError, ChainHandle, Event, SecretsKey,
    chain::{self, Chain, Pack, Page, PageHead, Point, Summary},
};
use crate::limits::backups::{
    INDEX_BYTES, INDEX_EVERY, KNOWN_BLOB_BYTES, KNOWN_BLOBS_MAX, PACK_BYTES, PAGE_TRIES, SKIPPED_CHUNKS_MAX,
};
use bulkhead_api::BackupPoint;
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_moves::{
    Link, Pace,
    backup::{self, BackupPage},
    call::{Blob, Call, Failure},
};
use bulkhead_service::fail_point::FailPoint;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
};
use tokio::time::Instant;

/// The directory's record of an account.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    pub epoch: Epoch,
    pub regions: Vec<String>,
    /// When the control plane read the record. The backup is not dated earlier, even if the worker's clock is behind.
    pub at: Timestamp,
}

/// The reading side of a backup.
pub struct Export<'e> {
    pub link: &'e Link,
    pub account: &'e Account,
    pub secrets: &'e SecretsKey,
    pub pace: &'e Pace,
    /// Counts bytes.
    pub copied: &'e AtomicU64,
}

/// Adds a backup to a chain, if the files that it depends on are intact.
///
/// # Errors
/// When the cell or the target fails. Another call continues from the last index.
pub async fn write(archive: &Archive, handle: &ChainHandle, source: &Export<'_>) -> Result<BackupPoint, BackupError> {
    let load = || Chain::load(archive, handle.account, handle.name.clone());
    let mut chain = load().await?;
    loop {
        chain.verify_files(archive).await?;
        if chain.summaries.len() < handle.indexes {
            return Err(archive.differs(&chain.path));
        }
        check_skipped_chunks(&chain, source.link).await?;
        let mut writer = Writer::new(archive, source, chain);
        let error = match writer.run().await {
            Ok(point) => return Ok(point),
            Err(error) => error,
        };
        chain = load().await?;
        // If another writer has added an index, continue after it.
        if chain.summaries.len() <= writer.chain.summaries.len() {
            return Err(error);
        }
    }
}

/// Refuses to extend a backup if the cell can now read a chunk that is missing from it.
/// Unchanged objects are not exported again, so only a full backup can add a chunk that has returned.
async fn check_skipped_chunks(chain: &Chain, link: &Link) -> Result<(), BackupError> {
    let skipped = chain.skipped();
    if skipped.len() >= SKIPPED_CHUNKS_MAX && !chain.points().is_empty() {
        return Err(BackupError::Refused("the previous backup lacks too many chunks".into()));
    }
    for (blob, index, len) in skipped {
        match link.chunk(blob, (index, len)).await {
            Ok(chunk) if chunk.is_skipped() => {}
            Ok(_) => {
                return Err(BackupError::Refused("a chunk that the previous backup lacks is readable again".into()));
            }
            // The chunk was freed or its node is down, so a full backup would lack it too. The next backup checks again.
            Err(error) => tracing::debug!(%error, "cannot read a chunk that the previous backup lacks"),
        }
    }
    Ok(())
}

struct Writer<'w> {
    archive: &'w Archive,
    source: &'w Export<'w>,
    chain: Chain,
    /// The offsets of the chain's large or shared blobs.
    known: HashMap<u128, u64>,
    /// The position of the last index, and that after the last page.
    stored: Bytes,
    position: Bytes,
    /// Pages in the chain so far.
    step: usize,
    /// The pack that is being filled, and its offset.
    pack: Vec<u8>,
    offset: u64,
    /// The next index: its summary, and the records of its pages.
    summary: Summary,
    pages: Vec<u8>,
    indexed: Instant,
}

impl<'w> Writer<'w> {
    fn new(archive: &'w Archive, source: &'w Export<'w>, chain: Chain) -> Self {
        let last = chain.summaries.last().and_then(|(last, _)| hex::decode(&last.position).ok());
        let position = Bytes::from(last.unwrap_or_default());
        let offset = chain.packs().next_back().map_or(0, |last| last.offset + last.len);
        Self {
            archive,
            source,
            known: chain.summaries.iter().flat_map(|(summary, _)| summary.blobs.iter().copied()).collect(),
            stored: position.clone(),
            position,
            step: chain.summaries.iter().map(|(summary, _)| summary.pages.len()).sum(),
            pack: Vec::new(),
            offset,
            summary: Self::empty(source),
            pages: Vec::new(),
            indexed: archive.env.clock.now(),
            chain,
        }
    }

    fn empty(Export { link, account: Account { name, epoch, regions, .. }, .. }: &Export<'_>) -> Summary {
        let cell = link.cell.clone();
        let regions = regions.clone();
        let position = String::new();
        Summary {
            cell,
            epoch: *epoch,
            regions,
            position,
            packs: Vec::new(),
            pages: Vec::new(),
            blobs: Vec::new(),
            point: None,
            name: Some(name.clone()),
            skipped: Vec::new(),
        }
    }

    /// Runs until the backup has caught up with the account, or has fallen too far behind the change feed.
    async fn run(&mut self) -> Result<BackupPoint, BackupError> {
        let link = self.source.link;
        let clock = &self.archive.env.clock;
        let mut failures = 0;
        let started_at = clock.now();
        let start_time = clock.wall();
        loop {
            let since = clock.now();
            // A jump of the wall clock must not date the backup in the future.
            let at = clock.wall().min(start_time.plus(since - started_at)).max(self.source.account.at);
            let packs = self.summary.packs.len();
            let mut backed = self.next_page().await?;
            let proof = backed.proof.take();
            let is_last = backed.exported.is_last;
            let is_busy = backed.exported.is_busy;
            match self.page(backed).await? {
                Ok(()) => failures = 0,
                Err(_) if failures + 1 < PAGE_TRIES => {
                    failures += 1;
                    continue;
                }
                Err(failure) => return Err(BackupError::Unavailable(failure.to_string())),
            }
            if let Some(proof) = proof {
                let status = link.status().await?;
                self.write_index(Some(Point { at, objects: status.objects, bytes: status.bytes, proof })).await?;
                return self
                    .chain
                    .points()
                    .pop()
                    .ok_or_else(|| BackupError::Refused("the chain contains no completed backup".into()));
            }
            // Write the index right after a pack, so that at most one pack per index is small.
            let is_due =
                clock.now() >= self.indexed + INDEX_EVERY && (self.summary.packs.len() > packs || self.pack.is_empty());
            if is_due || self.pages.len() >= INDEX_BYTES {
                self.write_index(None).await?;
            }
            if is_last {
                while !link.call::<bool>(&Call::Sum).await? {}
            } else if is_busy {
                self.source.pace.give_way(clock.now() - since).await;
            }
        }
    }

    /// Fails unless the chain's follower is pinned.
    async fn next_page(&self) -> Result<BackupPage, Failure> {
        let follower = backup::follower(&self.chain.name);
        let position = self.position.clone();
        let stored = self.stored.clone();
        let call = match self.source.secrets.clone() {
            SecretsKey::Sealed(key) => Call::BackSealed { follower, position, stored, key },
            SecretsKey::Plain(key) => Call::Back { follower, position, stored, key },
        };
        self.source.link.call(&call).await
    }

    /// Stores a page with its chunks. The inner error says that a chunk cannot be read: its object may be deleted by now.
    async fn page(
        &mut self,
        BackupPage { exported, bodies, blobs, catalogue, shared, .. }: BackupPage,
    ) -> Result<Result<(), Failure>, BackupError> {
        let Some(rows) = exported.page else { return Ok(Ok(())) };
        let source = self.source;
        let began = self.archive.env.clock.now();
        let mut offsets: HashMap<_, _> =
            blobs.iter().filter_map(|blob| Some((blob.id, *self.known.get(&blob.id)?))).collect();
        let new: Vec<_> = blobs.iter().copied().filter(|blob| !offsets.contains_key(&blob.id)).collect();
        let chunks = new.clone().into_iter().flat_map(|blob| blob.chunks().map(move |chunk| (blob, chunk)));
        let read = |(blob, chunk): (Blob, (u32, u32))| {
            async move { (blob, chunk, source.link.fork().chunk(blob.id, chunk).await) }.boxed()
        };
        let mut chunks = stream::iter(chunks).map(read).buffered(Blob::at_once(&new)).boxed();
        let mut bytes = 0;
        while let Some((blob, (index, len), chunk)) = chunks.next().await {
            let chunk = match chunk {
                Ok(chunk) if chunk.is_whole() || chunk.is_skipped() => chunk,
                Ok(_) => return Ok(Err(Failure::Transient("a chunk was corrupted in transit".into()))),
                Err(failure) => return Ok(Err(failure)),
            };
            let offset = self.offset + self.pack.len() as u64;
            offsets.entry(blob.id).or_insert(offset);
            if chunk.is_skipped() && self.summary.skipped.len() < SKIPPED_CHUNKS_MAX {
                self.summary.skipped.push((blob.id, index, len));
            }
            let (place, plain) = match chunk.is_skipped() {
                true => (super::damage::skipped_place(offset), vec![0; len as usize].into()),
                false => (format!("chunk {offset}"), chunk.bytes.clone()),
            };
            self.chain.cipher.seal(&self.archive.env.rng, &place, &plain, &mut self.pack);
            if self.pack.len() >= PACK_BYTES {
                self.write_pack().await?;
            }
            bytes += chunk.bytes.len() as u64;
            source.copied.fetch_add(len.into(), Ordering::Relaxed);
            if source.pace.clock.now() < began + source.pace.of(bytes) {
                tokio::time::sleep_until(began + source.pace.of(bytes)).await;
            }
        }
        source.copied.fetch_add(bodies.iter().map(|(_, body)| body.len() as u64).sum(), Ordering::Relaxed);
        let offset = |blob: &Blob| offsets.get(&blob.id).copied().unwrap_or(0);
        let takes_small = self.known.len() < KNOWN_BLOBS_MAX / 2;
        for blob in new
            .iter()
            .filter(|blob| blob.len >= KNOWN_BLOB_BYTES || takes_small && shared.contains(&blob.id))
            .take(KNOWN_BLOBS_MAX.saturating_sub(self.known.len()))
        {
            self.known.insert(blob.id, offset(blob));
            self.summary.blobs.push((blob.id, offset(blob)));
        }
        let blobs = blobs.iter().map(|blob| (*blob, offset(blob)));
        let sizes = bodies.iter().map(|(origin, body)| (*origin, body.len()));
        let page = Page { head: PageHead { catalogue, blobs: blobs.collect(), bodies: sizes.collect() }, bodies, rows };
        let before = self.pages.len();
        self.step = self.step + 1;
        self.position = exported.position;
        self.chain.cipher.seal(&self.archive.env.rng, &format!("page {}", self.step), &page.encode(), &mut self.pages);
        self.summary.pages.push((self.pages.len() - before) as u64);
        Ok(Ok(()))
    }

    /// Fails if the backup was stopped or replaced, or its files were removed. Another file would then bring a removed chain back.
    async fn check_wanted(&self) -> Result<(), BackupError> {
        self.next_page().await?;
        let last_index = (0..).zip(&self.chain.summaries).last().map(|(number, _)| self.chain.index(number));
        match self.summary.packs.last().map(|pack| self.chain.pack(&pack.name)).or(last_index) {
            Some(last_file) => chain::read(self.archive, &last_file, 0..1).await.map(drop),
            None if self.archive.history(self.chain.account).await?.0.contains(&Event::Started) => Ok(()),
            None => Err(BackupError::Refused("the account's backups were removed from the target".into())),
        }
    }

    async fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        self.archive.write(name, bytes.into(), self.archive.locked_until(&self.chain.name)).await
    }

    async fn write_pack(&mut self) -> Result<(), BackupError> {
        self.check_wanted().await?;
        let name = format!("{:032x}", self.archive.env.rng.u128());
        let bytes = std::mem::take(&mut self.pack);
        let len = bytes.len() as u64;
        self.write(&self.chain.pack(&name), bytes).await?;
        FailPoint::BackupStep.pass();
        self.summary.packs.push(Pack { name, offset: self.offset, len });
        self.offset += len;
        Ok(())
    }

    async fn write_index(&mut self, point: Option<Point>) -> Result<(), BackupError> {
        if !self.pack.is_empty() {
            self.write_pack().await?;
        }
        self.check_wanted().await?;
        let summary = std::mem::replace(&mut self.summary, Self::empty(self.source));
        let summary = Summary { position: hex::encode(&self.position), point, ..summary };
        let number = u32::try_from(self.chain.summaries.len()).unwrap_or(u32::MAX);
        let mut sealed = Vec::new();
        let plain = serde_json::to_vec(&summary).expect("plain data");
        self.chain.cipher.seal(&self.archive.env.rng, &format!("index {number}"), &plain, &mut sealed);
        let mut file = chain::with_length(&sealed);
        let front = file.len() as u64;
        file.append(&mut self.pages);
        self.write(&self.chain.index(number), file).await?;
        FailPoint::BackupStep.pass();
        self.chain.summaries.push((summary, front));
        self.stored = self.position.clone();
        self.indexed = self.archive.env.clock.now();
        Ok(())
    }
}
