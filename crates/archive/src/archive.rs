//! Finds archives (directories stored in a bucket by `bulkhead archive`), and reads their manifests and files.

use crate::{
    BucketClient, Error, RawPath, Result,
    bucket::etag,
    limits::{ARCHIVES_LISTED_MAX, HEADER_BYTES_MAX},
    manifest::{self, ArchiveSummary, EntryKind, FileTotals, ManifestEntry, ManifestHeader},
    names::{ARCHIVE_MANIFEST_SUFFIX, ArchiveName},
    objects::Sink,
    pipeline::{batches, process_in_order},
};
use bulkhead_model::text::format_count;
use bulkhead_pieces::{
    frame::Encoding,
    limits::BATCH_BYTES_MAX,
    messages::{BatchOutcomes, FetchedObject, GetObjects},
};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{BufReader, Seek as _, Write as _},
};

/// The header and object metadata of an archive's manifest, which lists the archive's files. The archive may be
/// unfinished.
pub(crate) struct ManifestMetadata {
    pub name: ArchiveName,
    pub header: ManifestHeader,
    pub header_len: u64,
    pub etag: String,
    size: u64,
}

impl ManifestMetadata {
    pub fn find(bucket: &BucketClient, name: &ArchiveName) -> Result<Option<Self>> {
        let (response, size) = match bucket.get_range(&name.manifest_key(), 0..HEADER_BYTES_MAX) {
            Err(error) if error.has_code(&["NoSuchKey"]) => return Ok(None),
            Err(error) if error.has_code(&["InvalidRange"]) => {
                return Err(Error::InvalidManifest("the object is empty".into()));
            }
            other => other.map_err(|error| error.with_manifest_advice(bucket.url(&name.0)))?,
        };

        let (header, header_len) = ManifestHeader::parse(response.body())?;
        Ok(Some(Self { name: name.clone(), header, header_len, etag: etag(&response)?, size }))
    }

    pub fn get(bucket: &BucketClient, name: &str) -> Result<Self> {
        Self::find(bucket, &ArchiveName::new(name)?)?.ok_or_else(|| Error::NoSuchArchive(bucket.url(name)))
    }
}

/// A finished archive.
pub struct Archive<'b> {
    pub(crate) bucket: &'b BucketClient,
    pub(crate) manifest: ManifestMetadata,
    pub(crate) summary: ArchiveSummary,
    /// A temporary copy of the manifest's lines after the header.
    manifest_lines: File,
}

impl<'b> Archive<'b> {
    pub fn totals(&self) -> FileTotals {
        self.summary.totals
    }

    pub fn open(bucket: &'b BucketClient, name: &str) -> Result<Self> {
        Self::load(bucket, ManifestMetadata::get(bucket, name)?)
    }

    pub(crate) fn load(bucket: &'b BucketClient, manifest: ManifestMetadata) -> Result<Self> {
        let Some(summary) = manifest.header.summary.clone() else {
            return Err(Error::Conflict(format!(
                "the archive {0} is unfinished; run `bulkhead archive create` again to finish it, or `bulkhead archive \
                 delete --unfinished` to delete every object under {0}/",
                bucket.url(&manifest.name.0)
            )));
        };

        let mut manifest_lines = tempfile::tempfile().map_err(Error::TempFile)?;
        let mut digest = Sha256::new();
        let download_result =
            bucket.download(&manifest.name.manifest_key(), manifest.header_len, manifest.size, &mut |bytes| {
                digest.update(bytes);
                manifest_lines.write_all(bytes).map_err(Error::TempFile)
            });

        download_result.map_err(|error| error.with_manifest_advice(bucket.url(&manifest.name.0)))?;
        manifest::check_digest(&summary, digest)?;
        Ok(Self { bucket, manifest, summary, manifest_lines })
    }

    /// Iterates over the manifest's entries. Only one of these iterators can be used at a time.
    pub fn entries(&self) -> Result<impl Iterator<Item = Result<ManifestEntry>>> {
        (&self.manifest_lines).rewind().map_err(Error::TempFile)?;
        Ok(manifest::parse_entries(BufReader::new(&self.manifest_lines)))
    }

    pub(crate) fn files(&self) -> Result<impl Iterator<Item = Result<ManifestEntry>>> {
        Ok(self.entries()?.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.kind != EntryKind::File)))
    }

    /// Returns whether every file in the manifest has an object with a matching ETag. Lists the objects without reading
    /// them.
    fn has_all_files(&self) -> Result<bool> {
        let name = &self.manifest.name;
        let expected = self.files()?.map(|file| file.map(|file| (name.object_key(&file.path), file.etag)));
        let mut expected = expected.collect::<Result<BTreeMap<_, _>>>()?;
        for object in self.bucket.list_objects_request(&name.prefix()).all_entries() {
            let object = object?;
            if expected.remove(&object.key).is_some_and(|etag| !may_have_same_contents(&object.e_tag, &etag)) {
                return Ok(false);
            }
        }

        Ok(expected.is_empty())
    }

    /// Downloads every file and checks its hash. Returns the totals of the intact files.
    pub fn verify(&self) -> Result<FileTotals> {
        let monitor = &self.bucket.monitor;
        let mut totals = FileTotals::default();
        self.report_archiving_problems(|_| true)?;
        monitor.total_bytes.add(self.summary.totals.bytes);

        let check = |files: Vec<ManifestEntry>| {
            let prefetched = self.prefetch(files.iter())?;
            let mut intact_files = Vec::new();
            for file in files {
                intact_files.extend(
                    monitor
                        .tolerate_file_error(&file.path, self.read_file(&file, &prefetched, &mut |_| Ok(())))?
                        .map(|()| file),
                );
            }

            Ok(intact_files)
        };

        process_in_order(batches(self.files()?, |file| file.size), check, |intact_files| {
            intact_files.iter().for_each(|file| totals.add(file));
            Ok(())
        })?;
        Ok(totals)
    }

    /// Reports a problem for each selected path that `bulkhead archive create` could not read, and warns of files that
    /// changed while they were archived.
    pub(crate) fn report_archiving_problems(&self, is_selected: impl Fn(&RawPath) -> bool) -> Result<()> {
        let ArchiveSummary { problem_count, unreadable_paths, .. } = &self.summary;
        let monitor = &self.bucket.monitor;
        if *problem_count == 0 {
            return Ok(());
        }

        let mut changed_count = 0;
        for entry in self.entries()? {
            let entry = entry?;
            changed_count += u64::from(entry.changed_while_read());
            if entry.changed_while_read() && is_selected(&entry.path) {
                monitor.print_message(&format!("Warning: {} changed while it was archived.", entry.path));
            }
        }

        for path in unreadable_paths.iter().filter(|path| is_selected(path)) {
            monitor.report_problem(
                path,
                &"the contents are missing, because they could not be read when the archive was created",
            );
        }

        // The archive's summary lists only some of the unreadable paths. Report the number of the others regardless of
        // `is_selected`, because any of them could be selected.
        let unlisted_count = problem_count.saturating_sub(changed_count + unreadable_paths.len() as u64);
        if unlisted_count > 0 {
            let message = format!(
                "the archive lacks {} that it does not list, because reading failed when it was created",
                format_count(unlisted_count, "path")
            );
            monitor.report_problem(&self.bucket.url(&self.manifest.name.0), &message);
        }

        Ok(())
    }

    /// Fetches the small files of a batch in one request, and returns their contents by key. Files that fail are
    /// omitted; [`Self::read_file`] downloads them separately and reports any error.
    pub(crate) fn prefetch<'e>(
        &self,
        entries: impl Iterator<Item = &'e ManifestEntry>,
    ) -> Result<BTreeMap<String, Bytes>> {
        let small_files = entries.filter(|entry| entry.kind == EntryKind::File && entry.size <= BATCH_BYTES_MAX as u64);
        let request = GetObjects { keys: small_files.map(|file| self.manifest.name.object_key(&file.path)).collect() };
        if request.keys.len() < 2 {
            return Ok(BTreeMap::new());
        }
        let BatchOutcomes::<FetchedObject> { items } =
            self.bucket.extension_request("bulkhead-get", &request, Encoding::Plain).send_and_decode()?;
        Ok(request.keys.into_iter().zip(items).filter_map(|(key, item)| Some((key, item.ok()?.bytes))).collect())
    }

    /// Passes a file's contents to `sink`. The hash is checked at the end, so the bytes can be trusted only if this
    /// function succeeds.
    pub(crate) fn read_file(
        &self,
        file: &ManifestEntry,
        prefetched: &BTreeMap<String, Bytes>,
        sink: Sink<'_>,
    ) -> Result<()> {
        let key = self.manifest.name.object_key(&file.path);
        let mut hasher = blake3::Hasher::new();
        let mut receive = |bytes: &[u8]| {
            hasher.update(bytes);
            self.bucket.monitor.processed_bytes.add(bytes.len() as u64);
            sink(bytes)
        };

        match prefetched.get(&key) {
            Some(bytes) => receive(bytes)?,
            None => self.bucket.download(&key, 0, file.size, &mut receive)?,
        }

        if (hasher.count(), &*hasher.finalize().to_hex()) == (file.size, &*file.blake3) {
            Ok(())
        } else {
            Err(Error::ContentMismatch)
        }
    }
}

/// Returns the URLs and headers of the archives whose names start with `prefix`, oldest first. Does not search inside
/// the archives that it finds.
///
/// The boolean is true if the archive is damaged: a file is missing or was replaced, or the manifest is invalid.
pub fn list(bucket: &BucketClient, prefix: &str) -> Result<Vec<(String, ManifestHeader, bool)>> {
    let mut names = BTreeSet::new();
    let mut archives = Vec::new();
    find_archive_names(bucket, prefix, &mut names)?;

    let inspect = |name: ArchiveName| -> Result<_> {
        let Some(manifest) = ManifestMetadata::find(bucket, &name)? else { return Ok(None) };
        let header = manifest.header.clone();
        let is_damaged = header.summary.is_some()
            && match Archive::load(bucket, manifest).and_then(|archive| archive.has_all_files()) {
                Err(Error::InvalidManifest(_)) => true,
                other => !other?,
            };
        Ok(Some((header, is_damaged)))
    };

    let read = |name: String| Ok((bucket.url(&name), inspect(ArchiveName(name))));
    process_in_order(names.into_iter().map(Ok), read, |(url, inspection)| {
        match inspection {
            Err(error @ Error::InvalidManifest(_)) => bucket.monitor.report_problem(&url, &error),
            inspection => archives.extend(
                bucket
                    .monitor
                    .tolerate_file_error(&url, inspection)?
                    .flatten()
                    .map(|(header, is_damaged)| (url, header, is_damaged)),
            ),
        }

        Ok(())
    })?;

    archives.sort_by_key(|(_, header, _)| header.started_at);
    Ok(archives)
}

/// Whether objects with these ETags can have the same contents. Different ETags do not imply different contents if one
/// is a multipart ETag (one with a `-`), because copying a multipart object onto itself changes its ETag.
fn may_have_same_contents(etag: &str, other: &str) -> bool {
    etag == other || etag.contains('-') || other.contains('-')
}

fn find_archive_names(bucket: &BucketClient, prefix: &str, names: &mut BTreeSet<String>) -> Result<()> {
    for page in bucket.list_objects_request(prefix).query("delimiter", "/").pages() {
        let page = page?;
        names.extend(
            page.entries
                .iter()
                .filter_map(|file| Some(ArchiveName::new(file.key.strip_suffix(ARCHIVE_MANIFEST_SUFFIX)?).ok()?.0)),
        );

        if names.len() > ARCHIVES_LISTED_MAX {
            return Err(Error::Usage(format!(
                "more than {ARCHIVES_LISTED_MAX} archives match; specify a longer prefix"
            )));
        }

        // An archive's manifest sorts before the archive's files, so `names` already has the archive when its prefix is
        // reached, and that prefix is skipped.
        for subprefix in page.prefixes {
            if subprefix.len() > prefix.len() && ArchiveName::new(&subprefix).is_ok_and(|name| !names.contains(&name.0))
            {
                find_archive_names(bucket, &subprefix, names)?;
            }
        }
    }

    Ok(())
}
