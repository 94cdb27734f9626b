//! A chain is a full backup of an account and its incremental backups. It is stored as numbered index files and the packs that they reference.

use super::{
    Archive, BackupError,
    cipher::{Cipher, OVERHEAD},
};
use crate::limits::backups::{GAPS_MAX, READ_BYTES_MAX, SUMMARIES_AT_ONCE};
use bulkhead_api::BackupPoint;
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use bulkhead_moves::{
    backup::Catalogue,
    call::{Blob, Proof},
};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The header of an index file. This format and the ones below are frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub cell: CellId,
    pub epoch: Epoch,
    pub regions: Vec<String>,
    /// The export position after the last page, in hex.
    pub position: String,
    pub packs: Vec<Pack>,
    /// The size of each page's record.
    pub pages: Vec<u64>,
    /// Large or shared blobs in these packs, with their offsets. Later pages reference them instead of storing them again.
    pub blobs: Vec<(u128, u64)>,
    /// Set if this index completes a backup.
    pub point: Option<Point>,
    /// The account's name. Earlier builds did not write it.
    #[serde(default)]
    pub name: Option<String>,
    /// The blob, index and length of the chunks that were damaged in the cell. Earlier builds did not list them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<(u128, u32, u32)>,
}

impl Summary {
    /// The next entry of the account's feed, which is the first field of the position.
    pub fn read_to(&self) -> Option<u64> {
        postcard::take_from_bytes(&hex::decode(&self.position).ok()?).ok()?.0
    }
}

/// An empty file in a chain's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Note {
    /// A drill, a restore or a verification has failed. No backup is added to the chain.
    Damaged,
    /// All chunks of the chain were read back once, before older chains were removed.
    Verified,
    /// The account was purged while this was its newest chain. Only earlier builds write this note.
    Purged,
}

impl Note {
    pub(super) fn file(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Verified => "verified",
            Self::Purged => "purged",
        }
    }
}

/// The packs of a chain are one stream of records, and this is a part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pack {
    pub name: String,
    pub offset: u64,
    pub len: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub at: Timestamp,
    pub objects: u64,
    pub bytes: u64,
    pub proof: Proof,
}

/// The header of a page record. It is followed by the inline bodies and the cell's page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageHead {
    pub catalogue: Catalogue,
    /// Each with the offset of its first chunk.
    pub blobs: Vec<(Blob, u64)>,
    /// Origin and size.
    pub bodies: Vec<(u128, usize)>,
}

pub struct Page {
    pub head: PageHead,
    pub bodies: Vec<(u128, Bytes)>,
    pub rows: Bytes,
}

impl Page {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = with_length(&serde_json::to_vec(&self.head).expect("plain data"));
        self.bodies.iter().for_each(|(_, body)| bytes.extend_from_slice(body));
        bytes.extend_from_slice(&self.rows);
        bytes
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut take = |len: usize| (len <= bytes.len()).then(|| bytes.split_to(len));
        let len = length(&take(4)?)?;
        let head: PageHead = serde_json::from_slice(&take(len)?).ok()?;
        let bodies = head.bodies.iter().map(|(origin, len)| Some((*origin, take(*len)?))).collect::<Option<_>>()?;
        Some(Self { head, bodies, rows: bytes })
    }
}

/// Bytes with their length in front.
pub fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}

fn length(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_be_bytes(bytes.try_into().ok()?) as usize).filter(|len| *len <= READ_BYTES_MAX)
}

/// Parses the start time from a chain's name.
pub fn began(name: &str) -> Option<Timestamp> {
    name.split_once('-')?.0.parse().ok().map(Timestamp)
}

pub struct Chain {
    pub(super) account: AccountId,
    pub name: String,
    /// `ACCOUNT/NAME`
    pub(super) path: String,
    pub(super) cipher: Cipher,
    /// The summary of each index in order, with the offset of its first page.
    pub summaries: Vec<(Summary, u64)>,
    /// Why later indexes cannot be used.
    pub damage: Option<BackupError>,
    /// The names in the chain's directory when it was loaded.
    files: Vec<String>,
}

impl Chain {
    pub(super) fn new(archive: &Archive, account: AccountId, name: String) -> Self {
        let path = format!("{account}/{name}");
        let cipher = Cipher::new(&archive.key.files(&path));
        Self { account, name, path, cipher, summaries: Vec::new(), damage: None, files: Vec::new() }
    }

    /// Reads the summaries, which contain no objects.
    ///
    /// # Errors
    /// When the target fails. Damage only ends the list of summaries.
    pub async fn load(archive: &Archive, account: AccountId, name: String) -> Result<Self, BackupError> {
        let mut chain = Self::new(archive, account, name);
        let names = archive.store.list(&format!("{}/", chain.path)).await?;
        let last = names.iter().filter_map(|name| name.strip_suffix(".index")?.parse::<u32>().ok()).max();
        let mut read = stream::iter(last.into_iter().flat_map(|last| 0..=last))
            .map(|number| chain.summary(archive, number).boxed())
            .buffered(SUMMARIES_AT_ONCE);
        let mut summaries = Vec::new();
        let mut damage = None;
        while let Some(summary) = read.next().await.filter(|_| damage.is_none()) {
            match summary {
                Ok(summary) => summaries.push(summary),
                Err(damaged @ BackupError::Damaged { .. }) => damage = Some(damaged),
                Err(error) => return Err(error),
            }
        }
        drop(read);
        chain.summaries = summaries;
        chain.damage = damage;
        chain.files = names;
        Ok(chain)
    }

    pub(super) fn has(&self, note: Note) -> bool {
        self.files.iter().any(|name| name == note.file())
    }

    pub(super) fn index(&self, number: u32) -> String {
        format!("{}/{number:08}.index", self.path)
    }

    pub(super) fn pack(&self, name: &str) -> String {
        format!("{}/packs/{name}.pack", self.path)
    }

    async fn summary(&self, archive: &Archive, number: u32) -> Result<(Summary, u64), BackupError> {
        let file = self.index(number);
        let len = length(&read(archive, &file, 0..4).await?).ok_or_else(|| damaged(&file))? as u64;
        let plain = self.record(archive, &file, 4..4 + len, &format!("index {number}")).await?;
        Ok((serde_json::from_slice(&plain).map_err(|_| damaged(&file))?, 4 + len))
    }

    async fn record(
        &self,
        archive: &Archive,
        file: &str,
        range: Range<u64>,
        place: &str,
    ) -> Result<Bytes, BackupError> {
        self.cipher.open(place, &read(archive, file, range).await?).ok_or_else(|| damaged(file))
    }

    pub fn points(&self) -> Vec<BackupPoint> {
        let mut points = Vec::new();
        let mut written = 0;
        for (index, (summary, front)) in (0..).zip(&self.summaries) {
            written +=
                front + summary.pages.iter().copied().chain(summary.packs.iter().map(|pack| pack.len)).sum::<u64>();
            if let Some(Point { at, objects, bytes, .. }) = summary.point {
                let chain = self.name.clone();
                let cell = summary.cell.clone();
                let written = std::mem::take(&mut written);
                points.push(BackupPoint { at, chain, index, cell, objects, bytes, written });
            }
        }
        points
    }

    /// All pages in their order: the number of the index, and the page's bytes in it.
    pub(super) fn pages(&self) -> Vec<(u32, Range<u64>)> {
        let mut pages = Vec::new();
        for (number, (summary, front)) in (0..).zip(&self.summaries) {
            let mut offset = *front;
            for len in &summary.pages {
                pages.push((number, offset..offset + len));
                offset += len;
            }
        }
        pages
    }

    /// Reads page number `step` (starting at 1) from the given location.
    pub(super) async fn page(
        &self,
        archive: &Archive,
        step: usize,
        (number, range): (u32, Range<u64>),
    ) -> Result<Page, BackupError> {
        let file = self.index(number);
        Page::decode(self.record(archive, &file, range, &format!("page {step}")).await?).ok_or_else(|| damaged(&file))
    }

    /// The chunks in [`Summary::skipped`] of all indexes.
    pub fn skipped(&self) -> Vec<(u128, u32, u32)> {
        self.summaries.iter().flat_map(|(summary, _)| summary.skipped.iter().copied()).collect()
    }

    pub(super) fn packs(&self) -> impl DoubleEndedIterator<Item = &Pack> {
        self.summaries.iter().flat_map(|(summary, _)| &summary.packs)
    }

    /// The chunk of this index and length, of a blob that begins at `first`. `packs` are all of the chain. Empty if the backup skipped the chunk.
    pub(super) async fn chunk(
        &self,
        archive: &Archive,
        packs: &[&Pack],
        (blob, first): (Blob, u64),
        (index, len): (u32, u32),
    ) -> Result<Bytes, BackupError> {
        let offset = first + u64::from(index) * (u64::from(blob.chunk_bytes) + OVERHEAD);
        let pack = packs
            .get(packs.partition_point(|pack| pack.offset + pack.len <= offset))
            .ok_or_else(|| damaged(&self.path))?;
        let start = offset.saturating_sub(pack.offset);
        let file = self.pack(&pack.name);
        let sealed = read(archive, &file, start..start + u64::from(len) + OVERHEAD).await?;
        let skipped = || self.cipher.open(&super::damage::skipped_place(offset), &sealed).map(|_| Bytes::new());
        self.cipher.open(&format!("chunk {offset}"), &sealed).or_else(skipped).ok_or_else(|| damaged(&file))
    }
}

pub(super) fn damaged(file: &str) -> BackupError {
    BackupError::Damaged { file: file.to_owned(), why: "damaged".into() }
}

pub(super) async fn read(archive: &Archive, file: &str, range: Range<u64>) -> Result<Bytes, BackupError> {
    let bytes = archive.store.read(file, Some(range.clone())).await?;
    let mut gaps = archive.gaps.lock();
    let end = range.start + bytes.as_ref().map_or(0, Bytes::len) as u64;
    if end < range.end && gaps.len() < GAPS_MAX {
        gaps.insert(file.to_owned(), end);
    }
    bytes.ok_or_else(|| BackupError::Damaged { file: file.to_owned(), why: "missing".into() })
}
