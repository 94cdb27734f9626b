//! Stores one batch of files: copies the unchanged ones by reference, sends the small ones together, and sends each large one as a delta.
//!
//! Every write is conditional. Only a resumed run replaces objects, and only while it holds the claim.

use super::{
    claim::{self, Claim},
    matcher::{Account, Matcher},
    upload::{Parts, Upload},
};
use crate::{
    Bucket, Error, Result,
    archive::Head,
    limits::{COPY_ROUNDS_MAX, PART_BYTES, SMALL_FILE_BYTES_MAX},
    manifest::{Entry, Kind},
    pipeline::batches,
    tree::{self, Tree},
};
use bulkhead_pieces::{
    frame::Encoding,
    limits::BATCH_ITEMS_MAX,
    messages::{Copied, CopyObjects, Outcomes, PutObjects, etags_digest},
};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{Cursor, Read, Seek},
};

pub struct Item {
    /// The entry with the same path in the previous archive.
    pub old: Option<Entry>,
    /// A file has an ETag once it is stored.
    pub new: Entry,
    /// The ETag of the object that an interrupted run left.
    existing: Option<String>,
}

impl Item {
    pub fn new(old: Option<Entry>, new: Entry) -> Self {
        Self { old, new, existing: None }
    }

    pub fn old_file(&self) -> Option<&Entry> {
        self.old.as_ref().filter(|old| old.kind == Kind::File)
    }

    fn old_etag(&self) -> &str {
        self.old.as_ref().map_or("", |old| &old.etag)
    }

    fn is_pending(&self) -> bool {
        self.new.kind == Kind::File && self.new.etag.is_empty()
    }
}

#[derive(Clone, Copy)]
pub struct Files<'f> {
    pub bucket: &'f Bucket,
    pub claim: &'f Claim,
    pub account: &'f Account<'f>,
    pub previous: Option<&'f Head>,
}

impl Files<'_> {
    pub fn is_unchanged(&self, item: &Item) -> bool {
        item.old_file()
            .zip(self.previous)
            .is_some_and(|(old, head)| tree::is_unchanged(old, &item.new, head.header.started))
    }

    /// Returns the items without the unreadable files.
    pub fn store(&self, mut tree: Tree, mut items: Vec<Item>) -> Result<Vec<Item>> {
        if self.claim.is_resumed {
            self.find_existing(&mut items)?;
        }
        if let Some(previous) = self.previous {
            let same = items.iter_mut().filter(|item| item.is_pending() && self.can_copy(&mut tree, previous, item));
            let (present, absent): (Vec<_>, _) = same.partition(|item| item.existing.is_some());
            present
                .into_iter()
                .filter(|item| item.existing.as_deref() == Some(item.old_etag()))
                .for_each(|item| self.copied(item));
            self.copy(previous, absent, 0)?;
        }
        let small =
            items.iter_mut().filter(|item| item.is_pending()).filter_map(|item| match self.read(&mut tree, item) {
                Err(Error::File(error)) => {
                    self.bucket.monitor.problem(&item.new.path, &error);
                    None
                }
                read => read.map(|bytes| Some((item, bytes?))).transpose(),
            });
        batches(small, |(_, bytes)| bytes.len() as u64).try_for_each(|batch| self.put(batch?))?;
        items.retain(|item| !item.is_pending());
        Ok(items)
    }

    fn key(&self, item: &Item) -> String {
        self.claim.name.key(&item.new.path)
    }

    /// Keys are in the order of their paths, with few exceptions, so one page of a listing covers most of a batch.
    fn find_existing(&self, items: &mut [Item]) -> Result<()> {
        let Some(first) = items.iter().find(|item| item.is_pending()).map(|item| self.key(item)) else { return Ok(()) };
        let listing = self.bucket.listing(&self.claim.name.prefix());
        let page = listing.query("start-after", &first).query("max-keys", BATCH_ITEMS_MAX).page()?;
        let listed: BTreeMap<_, _> = page.files.into_iter().map(|object| (object.key, object.e_tag)).collect();
        for item in items.iter_mut().filter(|item| item.is_pending()) {
            let key = self.key(item);
            let is_covered = key > first && (!page.is_truncated || listed.keys().next_back() >= Some(&key));
            item.existing = if is_covered { listed.get(&key).cloned() } else { self.bucket.etag(&key)? };
        }
        // The objects of a later run must not be mistaken for leftovers.
        claim::require(self.bucket, &self.claim.name, &self.claim.header).map(drop)
    }

    /// A large file with a new mtime has probably changed, and is not read twice. A read error is reported by the upload.
    fn can_copy(&self, tree: &mut Tree, previous: &Head, item: &Item) -> bool {
        let Entry { path, size, mtime, .. } = &item.new;
        let has_same_hash = |old: &Entry| {
            old.size == *size
                && (*size <= PART_BYTES || old.mtime == *mtime)
                && tree.hash(path).is_ok_and(|hash| hash == old.blake3)
        };
        previous.name.relative_key(path) == self.claim.name.relative_key(path)
            && (self.is_unchanged(item) || item.old_file().is_some_and(has_same_hash))
    }

    fn copied(&self, item: &mut Item) {
        if let Some(old) = &item.old {
            item.new.etag = old.etag.clone();
            item.new.blake3 = old.blake3.clone();
            self.bucket.monitor.done.add(old.size);
        }
    }

    /// A file stays pending if its previous object is missing, was replaced or cannot be shared.
    fn copy(&self, previous: &Head, items: Vec<&mut Item>, round: u32) -> Result<()> {
        if items.is_empty() || round == COPY_ROUNDS_MAX {
            return Ok(());
        }
        let request = CopyObjects {
            from: previous.name.prefix(),
            to: self.claim.name.prefix(),
            names: items.iter().map(|item| previous.name.relative_key(&item.new.path)).collect(),
            digest: etags_digest(items.iter().map(|item| item.old_etag())),
        };
        let outcomes = match self.bucket.post("bulkhead-copy", &request, Encoding::Zstd).expecting(None).message() {
            // An object changed during the request. The next response identifies the object.
            Err(error) if error.is(&["PreconditionFailed", "NoSuchKey"]) => {
                return self.copy(previous, items, round + 1);
            }
            Err(error) => return Err(error),
            Ok(Copied::Nothing(outcomes)) => outcomes.items,
            Ok(Copied::All) => {
                items.into_iter().for_each(|item| self.copied(item));
                return Ok(());
            }
        };
        let mut again = Vec::new();
        let mut is_busy = false;
        let mut is_too_large = false;
        for (item, outcome) in items.into_iter().zip(outcomes) {
            match outcome {
                Ok(etag) if etag == item.old_etag() => again.push(item),
                Err(failure) if failure.status >= 500 || failure.code == "BatchTooLarge" => {
                    is_busy = is_busy || failure.status >= 500;
                    is_too_large = true;
                    again.push(item);
                }
                // An earlier try may have succeeded.
                Err(failure)
                    if failure.status == 412
                        && self.bucket.etag(&self.key(item))?.as_deref() == Some(item.old_etag()) =>
                {
                    self.copied(item);
                }
                Ok(_) | Err(_) => {}
            }
        }
        if is_busy {
            self.bucket.back_off(round);
        }
        let second = again.split_off(if is_too_large { again.len() / 2 } else { 0 });
        [again, second].into_iter().try_for_each(|half| self.copy(previous, half, round + 1))
    }

    /// Returns the contents of a small new file, and uploads any other.
    fn read(&self, tree: &mut Tree, item: &mut Item) -> Result<Option<Bytes>> {
        let (file, opened) = tree.file(&item.new.path)?;
        item.new = opened.clone();
        let small = if opened.size > SMALL_FILE_BYTES_MAX || item.existing.is_some() {
            self.upload(item, &file)?;
            None
        } else {
            let mut bytes = Vec::with_capacity(opened.size as usize);
            (&file).take(opened.size).read_to_end(&mut bytes)?;
            item.new.size = bytes.len() as u64;
            item.new.blake3 = blake3::hash(&bytes).to_string();
            Some(bytes.into())
        };
        if item.new.size != opened.size || has_changed(&file, &opened)? {
            item.new.stamp = None;
            self.bucket.monitor.changed_while_read(&opened.path);
        }
        Ok(small)
    }

    fn put(&self, batch: Vec<(&mut Item, Bytes)>) -> Result<()> {
        let request =
            PutObjects { objects: batch.iter().map(|(item, bytes)| (self.key(item), bytes.clone())).collect() };
        let Outcomes::<String> { items } =
            self.bucket.post("bulkhead-put", &request, Encoding::Zstd).expecting(None).message()?;
        let mut outcomes = items.into_iter();
        for (item, bytes) in batch {
            match outcomes.next() {
                Some(Ok(etag)) if !etag.is_empty() => {
                    item.new.etag = etag;
                    self.bucket.monitor.done.add(item.new.size);
                }
                // A single upload retries a temporary error, and returns any other.
                Some(_) | None => self.upload(item, Cursor::new(bytes))?,
            }
        }
        Ok(())
    }

    fn upload(&self, item: &mut Item, mut contents: impl Read + Seek) -> Result<()> {
        let key = self.key(item);
        let progress = |bytes| self.bucket.monitor.done.add(bytes);
        let mut parts = Parts::new(&mut contents, item.new.size);
        let etag = match &item.existing {
            Some(etag) if *etag == parts.etag()? => {
                progress(item.new.size);
                etag.clone()
            }
            existing => {
                // A later run may have adopted the object since the listing.
                if existing.is_some() {
                    claim::require(self.bucket, &self.claim.name, &self.claim.header)?;
                }
                contents.rewind()?;
                parts = Parts::new(&mut contents, item.new.size);
                let old = item.old_file().zip(self.previous).map(|(old, head)| head.name.key(&old.path));
                let matcher = Matcher::new(self.account, existing.as_ref().map(|_| key.clone()).or(old));
                let upload = Upload {
                    bucket: self.bucket,
                    key: &key,
                    replaces: existing.as_deref(),
                    is_resumed: self.claim.is_resumed,
                };
                upload
                    .send(&mut parts, &|part| matcher.delta(part), &progress)
                    .map_err(|error| self.explain(&key, error))?
            }
        };
        if etag.is_empty() {
            return Err(Error::Response("ETag"));
        }
        item.new.etag = etag;
        item.new.size = parts.hasher.count();
        item.new.blake3 = parts.hasher.finalize().to_string();
        Ok(())
    }

    fn explain(&self, key: &str, error: Error) -> Error {
        if !error.is(&["PreconditionFailed"]) {
            return error;
        }
        let url = self.bucket.url(key);
        Error::Conflict(format!(
            "another client wrote {url}; choose another archive name, or run the command again to replace that object"
        ))
    }
}

fn has_changed(file: &File, opened: &Entry) -> Result<bool> {
    Ok(tree::describe(file, b"", &opened.path)?.as_ref() != Some(opened))
}
