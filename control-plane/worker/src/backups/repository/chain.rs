//! Defines the file format of a backup chain, and reads chains from the backup target.
//!
//! A chain is a full backup of an account and its incremental backups. It is stored as numbered *index files*, which
//! hold *pages* (batches of the account's exported records), and as *pack files*, which hold the object data. These
//! files are unrelated to a cell's index and to its deduplication packs.

use super::{
    BackupError, BackupRepository,
    signatures::{self, BackupSignature},
};
use crate::limits::backups::{
    CHAIN_BYTES_MAX, CONCURRENT_INDEX_FILE_READS, INDEX_CONTENT_BYTES_MAX, MISSING_FILES_REPORTED_MAX, READ_BYTES_MAX,
};
use bulkhead_api::BackupPoint;
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use bulkhead_service::cipher::{ENCRYPTION_OVERHEAD_BYTES, RecordCipher};
use bulkhead_transfer::{
    backup::{Catalogue, FeedWitness},
    call::{AccountDigests, Blob, Chunk},
    signing::{PageSignatures, SignedPage},
};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The header of an index file. This struct and the serializable ones below are stored in backups, so their serialized
/// form must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexFileSummary {
    pub cell: CellId,
    pub epoch: Epoch,
    pub regions: Vec<String>,
    /// The cursor from which the cell continues to export the account after this file's last page, in hex.
    #[serde(rename = "position")]
    pub export_position: String,
    /// Identifies the history to which `export_position` belongs. Release 0.1.0 did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "witness")]
    pub feed_witness: Option<FeedWitness>,
    #[serde(rename = "packs")]
    pub pack_files: Vec<PackFile>,
    /// The encrypted size in bytes of each page in this index file.
    #[serde(rename = "pages")]
    pub page_sizes: Vec<u64>,
    /// The id of each large or shared blob that this index file's pack files store, with its offset in the chain's pack
    /// files. Later pages reference these blobs instead of storing them again.
    pub blobs: Vec<(u128, u64)>,
    /// Set if this index file completes a backup.
    #[serde(rename = "point")]
    pub backup_point: Option<BackupPointRecord>,
    /// The account's name. Earlier builds did not write it.
    #[serde(default)]
    #[serde(rename = "name")]
    pub account_name: Option<String>,
    /// The blob id, chunk index and length of each chunk that was not backed up because it was damaged in the cell.
    /// Earlier builds did not list them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "skipped")]
    pub skipped_chunks: Vec<(u128, u32, u32)>,
    /// The number of the [claim](super::claims) under which the file was written. Earlier builds did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<u32>,
}

impl IndexFileSummary {
    /// Also rejects impossible sizes, because a worker has written them.
    pub(super) fn decode(json: &[u8]) -> Option<Self> {
        let summary: Self = serde_json::from_slice(json).ok()?;
        let sizes = summary.page_sizes.iter().copied().chain(summary.pack_files.iter().map(|pack| pack.len));
        let is_valid = sizes.fold(0, u64::saturating_add) <= INDEX_CONTENT_BYTES_MAX
            && summary.pack_files.iter().all(|pack| pack.offset <= CHAIN_BYTES_MAX);
        is_valid.then_some(summary)
    }

    /// Returns the number of the next entry to read from the account's change feed. It is the first field encoded in
    /// `export_position`.
    pub fn next_feed_entry(&self) -> Option<u64> {
        postcard::take_from_bytes(&hex::decode(&self.export_position).ok()?).ok()?.0
    }
}

/// An empty file in a chain's directory that records the chain's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChainMarker {
    /// A restore, a drill or a verification of the chain has failed. No more backups are added to it.
    Damaged,
    /// All chunks of the chain were read back once, before older chains were removed.
    Verified,
    /// The account was purged while this was its newest chain. Only earlier builds write this marker.
    Purged,
}

impl ChainMarker {
    pub(super) fn file_name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Verified => "verified",
            Self::Purged => "purged",
        }
    }
}

/// A file of encrypted chunks. The pack files of a chain form one continuous byte stream, and `offset` is this file's
/// position in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackFile {
    pub name: String,
    pub offset: u64,
    pub len: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPointRecord {
    pub at: Timestamp,
    pub objects: u64,
    pub bytes: u64,
    #[serde(rename = "proof")]
    pub digests: AccountDigests,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<BackupSignature>,
}

/// The header of a stored page. It is followed by the bodies of inline objects, and then by the rows that the cell
/// exported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageHeader {
    pub catalogue: Catalogue,
    /// The blobs that the page's objects use, each with the offset of its first chunk in the chain's pack files.
    pub blobs: Vec<(Blob, u64)>,
    /// For each inline body, the blob id under which it was encrypted, and its size.
    #[serde(rename = "bodies")]
    pub inline_body_sizes: Vec<(u128, usize)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signatures: Option<PageSignatures>,
}

pub struct MetadataPage {
    pub header: PageHeader,
    pub inline_bodies: Vec<(u128, Bytes)>,
    pub rows: Bytes,
}

impl MetadataPage {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = length_prefixed(&serde_json::to_vec(&self.header).expect("plain data"));
        self.inline_bodies.iter().for_each(|(_, body)| bytes.extend_from_slice(body));
        bytes.extend_from_slice(&self.rows);
        bytes
    }

    /// Returns the page in the form in which a cell authenticates it, or `None` if it has no signatures.
    pub fn to_signed(&self) -> Option<SignedPage> {
        let PageHeader { catalogue, blobs, signatures, .. } = &self.header;
        let blobs: Vec<_> = blobs.iter().map(|(blob, _)| *blob).collect();
        Some(SignedPage::new(self.rows.clone(), self.inline_bodies.clone(), catalogue, &blobs, signatures.as_ref()?))
    }

    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut take = |len: usize| (len <= bytes.len()).then(|| bytes.split_to(len));
        let len = decode_length(&take(4)?)?;
        let header: PageHeader = serde_json::from_slice(&take(len)?).ok()?;
        let bodies = header
            .inline_body_sizes
            .iter()
            .map(|(blob_id, len)| Some((*blob_id, take(*len)?)))
            .collect::<Option<_>>()?;
        let has_valid_offsets = header.blobs.iter().all(|(blob, offset)| blob.len.max(*offset) <= CHAIN_BYTES_MAX);
        has_valid_offsets.then_some(Self { header, inline_bodies: bodies, rows: bytes })
    }
}

/// Prefixes `bytes` with their length.
pub fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}

fn decode_length(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_be_bytes(bytes.try_into().ok()?) as usize).filter(|len| *len <= READ_BYTES_MAX)
}

/// Parses the start time from a chain's name.
pub fn parse_start_time(name: &str) -> Option<Timestamp> {
    name.split_once('-')?.0.parse().ok().map(Timestamp)
}

pub struct Chain {
    pub(super) account: AccountId,
    pub name: String,
    /// The chain's directory in the target: `ACCOUNT/NAME`.
    pub(super) path: String,
    pub(super) cipher: RecordCipher,
    /// The summary of each index file in order, with the offset of that file's first page.
    pub index_file_summaries: Vec<(IndexFileSummary, u64)>,
    /// The error from the first damaged index file, if any. That file and all later ones are missing from
    /// `index_file_summaries`.
    pub index_file_error: Option<BackupError>,
    /// Whether a disowned copy has written an index file. That file and all later ones are missing from
    /// `index_file_summaries`, and the chain cannot be extended.
    pub(super) has_disowned_files: bool,
    /// The names of the files in the chain's directory when it was loaded.
    pub(super) file_names: Vec<String>,
}

impl Chain {
    pub(super) fn new(repository: &BackupRepository, account: AccountId, name: String) -> Self {
        let path = format!("{account}/{name}");
        let cipher = RecordCipher::new(&repository.keys.file_key(&path));
        Self {
            account,
            name,
            path,
            cipher,
            index_file_summaries: Vec::new(),
            index_file_error: None,
            has_disowned_files: false,
            file_names: Vec::new(),
        }
    }

    /// Loads a chain by reading the summary of each index file. Does not read pages or pack files.
    ///
    /// # Errors
    /// Fails if the backup target cannot be read. A damaged index file is not an error: it ends the list of summaries
    /// and is recorded in `index_file_error`. The same applies to an invalid signature and to a missing key.
    pub async fn load(repository: &BackupRepository, account: AccountId, name: String) -> Result<Self, BackupError> {
        let mut chain = Self::new(repository, account, name);
        if let Err(error) = repository.require_key_of(&chain.path) {
            chain.index_file_error = Some(error);
            return Ok(chain);
        }

        let names = repository.store.list(&format!("{}/", chain.path)).await?;
        let last_index_number = names.iter().filter_map(|name| name.strip_suffix(".index")?.parse::<u32>().ok()).max();
        let mut pending_summaries =
            stream::iter(last_index_number.into_iter().flat_map(|last_index_number| 0..=last_index_number))
                .map(|number| chain.read_summary(repository, number).boxed())
                .buffered(CONCURRENT_INDEX_FILE_READS);
        let mut summaries: Vec<(IndexFileSummary, u64)> = Vec::new();
        let mut index_file_error = None;

        while let Some(summary) = pending_summaries.next().await.filter(|_| index_file_error.is_none()) {
            match summary {
                Ok(summary) => summaries.push(summary),
                Err(error @ BackupError::Damaged { .. }) => index_file_error = Some(error),
                Err(error) => return Err(error),
            }
        }

        drop(pending_summaries);
        for position in 0..summaries.len() {
            if repository.is_disowned(summaries[position].0.claim).await? {
                summaries.truncate(position);
                index_file_error = None;
                chain.has_disowned_files = true;
                break;
            }
        }

        chain.index_file_summaries = summaries;
        chain.index_file_error = index_file_error;
        chain.file_names = names;
        Ok(chain)
    }

    pub(super) fn has_marker(&self, marker: ChainMarker) -> bool {
        self.file_names.iter().any(|name| name == marker.file_name())
    }

    pub(super) fn index_file_path(&self, number: u32) -> String {
        format!("{}/{number:08}.index", self.path)
    }

    pub(super) fn pack_file_path(&self, name: &str) -> String {
        format!("{}/packs/{name}.pack", self.path)
    }

    async fn read_summary(
        &self,
        repository: &BackupRepository,
        number: u32,
    ) -> Result<(IndexFileSummary, u64), BackupError> {
        let file = self.index_file_path(number);
        let len =
            decode_length(&read_range(repository, &file, 0..4).await?).ok_or_else(|| damaged_error(&file))? as u64;
        let plaintext = self.read_record(repository, &file, 4..4 + len, &format!("index {number}")).await?;
        let summary = IndexFileSummary::decode(&plaintext).ok_or_else(|| damaged_error(&file))?;
        self.authenticate_summary(repository, &file, &summary)?;
        Ok((summary, 4 + len))
    }

    async fn read_record(
        &self,
        repository: &BackupRepository,
        file: &str,
        range: Range<u64>,
        label: &str,
    ) -> Result<Bytes, BackupError> {
        self.cipher.decrypt(label, &read_range(repository, file, range).await?).ok_or_else(|| damaged_error(file))
    }

    pub fn backup_points(&self) -> Vec<BackupPoint> {
        let mut points = Vec::new();
        let mut written_bytes = 0;
        for (index_number, (summary, header_len)) in (0..).zip(&self.index_file_summaries) {
            written_bytes += header_len
                + summary.page_sizes.iter().copied().chain(summary.pack_files.iter().map(|pack| pack.len)).sum::<u64>();
            if let Some(BackupPointRecord { at, objects, bytes, .. }) = summary.backup_point {
                let chain = self.name.clone();
                let cell = summary.cell.clone();
                let written_bytes = std::mem::take(&mut written_bytes);
                points.push(BackupPoint {
                    at,
                    chain,
                    last_index_number: index_number,
                    cell,
                    objects,
                    bytes,
                    written_bytes,
                });
            }
        }

        points
    }

    /// Returns the location of every page, in order: the number of its index file and the byte range in that file.
    pub(super) fn page_locations(&self) -> Vec<(u32, Range<u64>)> {
        let mut locations = Vec::new();
        for (number, (summary, header_len)) in (0..).zip(&self.index_file_summaries) {
            let mut offset = *header_len;
            for len in &summary.page_sizes {
                locations.push((number, offset..offset + len));
                offset += len;
            }
        }

        locations
    }

    /// Reads the page with the number `page_number` (starting at 1) from the given location.
    pub(super) async fn read_page(
        &self,
        repository: &BackupRepository,
        page_number: usize,
        (index_number, range): (u32, Range<u64>),
    ) -> Result<MetadataPage, BackupError> {
        let file = self.index_file_path(index_number);
        MetadataPage::decode(self.read_record(repository, &file, range, &format!("page {page_number}")).await?)
            .filter(|page| page.header.signatures.is_some() == signatures::is_signed(&self.name))
            .ok_or_else(|| damaged_error(&file))
    }

    /// Returns the [`IndexFileSummary::skipped_chunks`] of all index files.
    pub fn skipped_chunks(&self) -> Vec<(u128, u32, u32)> {
        self.index_file_summaries.iter().flat_map(|(summary, _)| summary.skipped_chunks.iter().copied()).collect()
    }

    pub(super) fn pack_files(&self) -> impl DoubleEndedIterator<Item = &PackFile> {
        self.index_file_summaries.iter().flat_map(|(summary, _)| &summary.pack_files)
    }

    /// Reads the chunk with the given index and length from a blob that starts at `blob_offset`. `pack_files` must list
    /// all pack files of the chain. Returns the chunk's [remains](Chunk::remains) if the backup skipped it. In a signed
    /// chain, its signature takes the place of its checksum.
    pub(super) async fn read_chunk(
        &self,
        repository: &BackupRepository,
        pack_files: &[&PackFile],
        (blob, blob_offset): (Blob, u64),
        (index, len): (u32, u32),
    ) -> Result<Chunk, BackupError> {
        let signature_len = if signatures::is_signed(&self.name) { size_of::<u64>() } else { 0 };
        let overhead = ENCRYPTION_OVERHEAD_BYTES + signature_len as u64;
        let offset = blob_offset + u64::from(index) * (u64::from(blob.chunk_bytes) + overhead);
        let pack = pack_files
            .get(pack_files.partition_point(|pack| pack.offset + pack.len <= offset))
            .ok_or_else(|| damaged_error(&self.path))?;
        let start = offset.saturating_sub(pack.offset);
        let file = self.pack_file_path(&pack.name);
        let ciphertext = read_range(repository, &file, start..start + u64::from(len) + overhead).await?;

        let decrypt = |label: &str| self.cipher.decrypt(label, &ciphertext);
        let (record, is_skipped) = match decrypt(&format!("chunk {offset}")) {
            Some(record) => (Some(record), false),
            None => (decrypt(&super::repair::skipped_chunk_label(offset)), true),
        };
        let record = record.filter(|record| record.len() == len as usize + signature_len);
        let record = record.ok_or_else(|| damaged_error(&file))?;

        let bytes = record.slice(..len as usize);
        let signature = record[len as usize..].try_into().ok().map(u64::from_be_bytes);
        Ok(match (signature, is_skipped) {
            (Some(checksum), false) => Chunk { bytes, checksum },
            (Some(checksum), true) => Chunk { checksum, ..Chunk::from_remains(&bytes) },
            (None, false) => Chunk::new(bytes),
            (None, true) => Chunk::from_remains(&bytes),
        })
    }
}

pub(super) fn damaged_error(file: &str) -> BackupError {
    BackupError::Damaged { file: file.to_owned(), reason: "damaged".into() }
}

pub(super) async fn read_range(
    repository: &BackupRepository,
    file: &str,
    range: Range<u64>,
) -> Result<Bytes, BackupError> {
    let bytes = repository.store.read_range(file, Some(range.clone())).await?;
    let mut missing_files = repository.missing_files.lock();
    let end = range.start + bytes.as_ref().map_or(0, Bytes::len) as u64;
    if end < range.end && missing_files.len() < MISSING_FILES_REPORTED_MAX {
        missing_files.insert(file.to_owned(), end);
    }
    bytes.ok_or_else(|| BackupError::Damaged { file: file.to_owned(), reason: "missing".into() })
}
