//! Stores one batch of files of a new archive. Unchanged files are copied on the server from the previous archive,
//! small files are sent together in one request, and each large file is sent as a delta against data that the server
//! already has.
//!
//! Every write is conditional. Objects are replaced only by a command that resumes an unfinished archive, and only
//! while it holds the reservation of the archive's name.

use super::{
    matcher::{AccountPieceLookup, PieceMatcher},
    reservation::{self, NameReservation},
    upload::{PartSplitter, Upload},
};
use crate::{
    BucketClient, Error, Result,
    archive::ManifestMetadata,
    limits::{COPY_RETRIES_MAX, PART_BYTES, SMALL_FILE_BYTES_MAX},
    manifest::{EntryKind, ManifestEntry},
    pipeline::batches,
    tree::{self, DirectoryTree},
};
use bulkhead_pieces::{
    frame::Encoding,
    limits::BATCH_ITEMS_MAX,
    messages::{BatchOutcomes, CopyObjects, CopyOutcome, PutObjects, etags_digest},
};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{Cursor, Read, Seek},
};

pub struct BatchItem {
    /// The entry with the same path in the previous archive.
    pub old_entry: Option<ManifestEntry>,
    /// The entry in the new archive. A file's entry has an ETag once the file is stored.
    pub new_entry: ManifestEntry,
    /// The ETag of the object that an interrupted command stored for this file, if any.
    existing_etag: Option<String>,
}

impl BatchItem {
    pub fn new(old: Option<ManifestEntry>, new: ManifestEntry) -> Self {
        Self { old_entry: old, new_entry: new, existing_etag: None }
    }

    pub fn old_file(&self) -> Option<&ManifestEntry> {
        self.old_entry.as_ref().filter(|old| old.kind == EntryKind::File)
    }

    fn old_etag(&self) -> &str {
        self.old_entry.as_ref().map_or("", |old| &old.etag)
    }

    fn is_unstored_file(&self) -> bool {
        self.new_entry.kind == EntryKind::File && self.new_entry.etag.is_empty()
    }
}

#[derive(Clone, Copy)]
pub struct FileUploader<'f> {
    pub bucket: &'f BucketClient,
    pub reservation: &'f NameReservation,
    pub account_pieces: &'f AccountPieceLookup<'f>,
    pub previous_archive: Option<&'f ManifestMetadata>,
}

impl FileUploader<'_> {
    pub fn is_unchanged(&self, item: &BatchItem) -> bool {
        item.old_file().zip(self.previous_archive).is_some_and(|(old, previous_archive)| {
            tree::is_unchanged(old, &item.new_entry, previous_archive.header.started_at)
        })
    }

    /// Stores the files of a batch. Returns the items, omitting those whose file could not be read.
    pub fn store(&self, mut tree: DirectoryTree, mut items: Vec<BatchItem>) -> Result<Vec<BatchItem>> {
        if self.reservation.is_resumed {
            self.find_existing_objects(&mut items)?;
        }

        if let Some(previous_archive) = self.previous_archive {
            let unchanged_items = items
                .iter_mut()
                .filter(|item| item.is_unstored_file() && self.can_copy(&mut tree, previous_archive, item));
            let (items_with_object, items_without_object): (Vec<_>, _) =
                unchanged_items.partition(|item| item.existing_etag.is_some());
            items_with_object
                .into_iter()
                .filter(|item| item.existing_etag.as_deref() == Some(item.old_etag()))
                .for_each(|item| self.mark_copied(item));
            self.copy_from_previous_archive(previous_archive, items_without_object, 0)?;
        }

        let small_files = items.iter_mut().filter(|item| item.is_unstored_file()).filter_map(|item| {
            match self.read_small_or_upload(&mut tree, item) {
                Err(Error::File(error)) => {
                    self.bucket.monitor.report_problem(&item.new_entry.path, &error);
                    None
                }
                result => result.map(|bytes| Some((item, bytes?))).transpose(),
            }
        });

        batches(small_files, |(_, bytes)| bytes.len() as u64).try_for_each(|batch| self.put_small_files(batch?))?;
        items.retain(|item| !item.is_unstored_file());
        Ok(items)
    }

    fn key(&self, item: &BatchItem) -> String {
        self.reservation.name.object_key(&item.new_entry.path)
    }

    /// Finds the objects that an interrupted command has stored, and records their ETags. Keys sort like their paths,
    /// with few exceptions, so one page of a listing covers most of a batch.
    fn find_existing_objects(&self, items: &mut [BatchItem]) -> Result<()> {
        let Some(first_key) = items.iter().find(|item| item.is_unstored_file()).map(|item| self.key(item)) else {
            return Ok(());
        };
        let listing = self.bucket.list_objects_request(&self.reservation.name.prefix());
        let page = listing.query("start-after", &first_key).query("max-keys", BATCH_ITEMS_MAX).fetch_page()?;
        let listed_etags: BTreeMap<_, _> = page.entries.into_iter().map(|object| (object.key, object.e_tag)).collect();

        for item in items.iter_mut().filter(|item| item.is_unstored_file()) {
            let key = self.key(item);
            let is_in_listed_range =
                key > first_key && (!page.is_truncated || listed_etags.keys().next_back() >= Some(&key));
            item.existing_etag =
                if is_in_listed_range { listed_etags.get(&key).cloned() } else { self.bucket.fetch_etag(&key)? };
        }

        // Check that this command still holds the reservation. Otherwise, the objects could belong to a newer command
        // and must not be replaced.
        reservation::check_still_held(self.bucket, &self.reservation.name, &self.reservation.header).map(drop)
    }

    /// Returns whether the file can be copied from the previous archive. A large file with a new mtime has probably
    /// changed, so it is not hashed, to avoid reading it twice. Read errors are ignored here, because the upload
    /// reports them.
    fn can_copy(&self, tree: &mut DirectoryTree, previous_archive: &ManifestMetadata, item: &BatchItem) -> bool {
        let ManifestEntry { path, size, mtime, .. } = &item.new_entry;
        let has_same_hash = |old: &ManifestEntry| {
            old.size == *size
                && (*size <= PART_BYTES || old.mtime == *mtime)
                && tree.hash_file(path).is_ok_and(|hash| hash == old.blake3)
        };
        previous_archive.name.relative_key(path) == self.reservation.name.relative_key(path)
            && (self.is_unchanged(item) || item.old_file().is_some_and(has_same_hash))
    }

    fn mark_copied(&self, item: &mut BatchItem) {
        if let Some(old) = &item.old_entry {
            item.new_entry.etag = old.etag.clone();
            item.new_entry.blake3 = old.blake3.clone();
            self.bucket.monitor.processed_bytes.add(old.size);
        }
    }

    /// Copies files from the previous archive on the server, without sending their data. A file is left unstored if its
    /// object in that archive is missing, was replaced or cannot be shared.
    fn copy_from_previous_archive(
        &self,
        previous_archive: &ManifestMetadata,
        items: Vec<&mut BatchItem>,
        retry_round: u32,
    ) -> Result<()> {
        if items.is_empty() || retry_round == COPY_RETRIES_MAX {
            return Ok(());
        }

        let request = CopyObjects {
            source_prefix: previous_archive.name.prefix(),
            target_prefix: self.reservation.name.prefix(),
            names: items.iter().map(|item| previous_archive.name.relative_key(&item.new_entry.path)).collect(),
            expected_etags_digest: etags_digest(items.iter().map(|item| item.old_etag())),
        };

        let outcomes = match self
            .bucket
            .extension_request("bulkhead-copy", &request, Encoding::Zstd)
            .if_current_etag_is(None)
            .send_and_decode()
        {
            // A source object changed during the request. Retry, so that the response identifies that object.
            Err(error) if error.has_code(&["PreconditionFailed", "NoSuchKey"]) => {
                return self.copy_from_previous_archive(previous_archive, items, retry_round + 1);
            }
            Err(error) => return Err(error),
            Ok(CopyOutcome::NoneCopied(outcomes)) => outcomes.items,
            Ok(CopyOutcome::AllCopied) => {
                items.into_iter().for_each(|item| self.mark_copied(item));
                return Ok(());
            }
        };

        let mut retry_items = Vec::new();
        let mut has_server_error = false;
        let mut should_split = false;
        for (item, outcome) in items.into_iter().zip(outcomes) {
            match outcome {
                Ok(etag) if etag == item.old_etag() => retry_items.push(item),
                Err(failure) if failure.status >= 500 || failure.code == "BatchTooLarge" => {
                    has_server_error = has_server_error || failure.status >= 500;
                    should_split = true;
                    retry_items.push(item);
                }
                // The destination exists with the expected ETag, so an earlier attempt has already copied it.
                Err(failure)
                    if failure.status == 412
                        && self.bucket.fetch_etag(&self.key(item))?.as_deref() == Some(item.old_etag()) =>
                {
                    self.mark_copied(item);
                }
                Ok(_) | Err(_) => {}
            }
        }

        if has_server_error {
            self.bucket.back_off(retry_round);
        }

        let second_half = retry_items.split_off(if should_split { retry_items.len() / 2 } else { 0 });
        [retry_items, second_half]
            .into_iter()
            .try_for_each(|half| self.copy_from_previous_archive(previous_archive, half, retry_round + 1))
    }

    /// Returns the contents of a small file that has no object yet, so that the caller can send it in a batch. Uploads
    /// any other file, and returns `None`.
    fn read_small_or_upload(&self, tree: &mut DirectoryTree, item: &mut BatchItem) -> Result<Option<Bytes>> {
        let (file, entry_at_open) = tree.open_file(&item.new_entry.path)?;
        item.new_entry = entry_at_open.clone();
        let small_contents = if entry_at_open.size > SMALL_FILE_BYTES_MAX || item.existing_etag.is_some() {
            self.upload(item, &file)?;
            None
        } else {
            let mut bytes = Vec::with_capacity(entry_at_open.size as usize);
            (&file).take(entry_at_open.size).read_to_end(&mut bytes)?;
            item.new_entry.size = bytes.len() as u64;
            item.new_entry.blake3 = blake3::hash(&bytes).to_string();
            Some(bytes.into())
        };

        if item.new_entry.size != entry_at_open.size || has_changed(&file, &entry_at_open)? {
            item.new_entry.inode_and_ctime = None;
            self.bucket.monitor.report_changed_while_read(&entry_at_open.path);
        }
        Ok(small_contents)
    }

    fn put_small_files(&self, batch: Vec<(&mut BatchItem, Bytes)>) -> Result<()> {
        let request =
            PutObjects { objects: batch.iter().map(|(item, bytes)| (self.key(item), bytes.clone())).collect() };
        let BatchOutcomes::<String> { items } = self
            .bucket
            .extension_request("bulkhead-put", &request, Encoding::Zstd)
            .if_current_etag_is(None)
            .send_and_decode()?;

        let mut outcomes = items.into_iter();
        for (item, bytes) in batch {
            match outcomes.next() {
                Some(Ok(etag)) if !etag.is_empty() => {
                    item.new_entry.etag = etag;
                    self.bucket.monitor.processed_bytes.add(item.new_entry.size);
                }
                // Fall back to a single upload, which retries a temporary error and returns any other error.
                Some(_) | None => self.upload(item, Cursor::new(bytes))?,
            }
        }

        Ok(())
    }

    fn upload(&self, item: &mut BatchItem, mut contents: impl Read + Seek) -> Result<()> {
        let key = self.key(item);
        let report_progress = |bytes| self.bucket.monitor.processed_bytes.add(bytes);
        let mut parts = PartSplitter::new(&mut contents, item.new_entry.size);
        let etag = match &item.existing_etag {
            Some(etag) if *etag == parts.etag()? => {
                report_progress(item.new_entry.size);
                etag.clone()
            }
            existing_etag => {
                // Before replacing the object, check that this command still holds the reservation. A newer command may
                // have included the object in its archive since it was listed.
                if existing_etag.is_some() {
                    reservation::check_still_held(self.bucket, &self.reservation.name, &self.reservation.header)?;
                }

                contents.rewind()?;
                parts = PartSplitter::new(&mut contents, item.new_entry.size);
                let old_object_key = item
                    .old_file()
                    .zip(self.previous_archive)
                    .map(|(old_file, previous_archive)| previous_archive.name.object_key(&old_file.path));
                let matcher = PieceMatcher::new(
                    self.account_pieces,
                    existing_etag.as_ref().map(|_| key.clone()).or(old_object_key),
                );

                let upload = Upload {
                    bucket: self.bucket,
                    key: &key,
                    replaced_etag: existing_etag.as_deref(),
                    is_resumed: self.reservation.is_resumed,
                };

                upload
                    .send(&mut parts, &|part| matcher.encode_delta(part), &report_progress)
                    .map_err(|error| self.explain_conflict(&key, error))?
            }
        };

        if etag.is_empty() {
            return Err(Error::InvalidResponse("ETag"));
        }

        item.new_entry.etag = etag;
        item.new_entry.size = parts.hasher.count();
        item.new_entry.blake3 = parts.hasher.finalize().to_string();
        Ok(())
    }

    fn explain_conflict(&self, key: &str, error: Error) -> Error {
        if !error.has_code(&["PreconditionFailed"]) {
            return error;
        }
        let url = self.bucket.url(key);
        Error::Conflict(format!(
            "another client wrote {url}; choose another archive name, or run the command again to replace that object"
        ))
    }
}

fn has_changed(file: &File, entry_at_open: &ManifestEntry) -> Result<bool> {
    Ok(tree::read_entry(file, b"", &entry_at_open.path)?.as_ref() != Some(entry_at_open))
}
