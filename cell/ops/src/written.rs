//! The bytes of a new object or part before its commit. They are either a new blob, deduplicated pieces, or the blobs of a copy's source.

use super::{
    Caller, NodeContext, OpError,
    body::{Body, Stated, StatedChecksum},
    bucket::Target,
    data_keys::DataKey,
    dedup,
    digests::Hashing,
    range::{Slices, chunk_id},
    store::{self, Blobs, Content, StoredBody},
    upload_body::{ChunkingPolicy, Ingested},
};
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    encryption::KeyKind,
    epochs::BlobLease,
    format::V14,
    manifest::{Assembly, Manifest, Origins, Run},
    record::{Bucket, BucketId, ChecksumAlgorithm, Layout, Object},
    sharing::References,
    view::IndexView,
};
use bulkhead_cell_limits::{
    PART_BYTES_MAX,
    dedup::{UPLOAD_WEIGHT_MAX, WRITE_WEIGHT_MAX},
};
use futures::{FutureExt as _, TryStreamExt as _};
use std::ops::Range;

pub(super) struct Written {
    pub body: Ingested,
    pub layout: Layout,
    /// `None` for a single new blob.
    pub shared: Option<Shared>,
    /// Keep new chunks from being freed until the commit has its outcome.
    pub leases: Vec<BlobLease>,
}

#[derive(Clone)]
pub(super) struct Shared {
    pub manifest: Option<Box<Manifest>>,
    pub origins: Origins,
    pub references: References,
}

impl From<StoredBody> for Written {
    fn from(stored: StoredBody) -> Self {
        Self { layout: stored.layout(), body: stored.body, shared: None, leases: vec![stored.lease] }
    }
}

/// The source of a copy.
pub(super) struct Original {
    pub bucket: Bucket,
    pub object: Object,
    pub key: Option<DataKey>,
}

/// The object or part that a request writes.
#[derive(Clone, Copy)]
pub(super) struct Destination<'d> {
    pub cell: &'d NodeContext,
    pub caller: &'d Caller,
    pub target: &'d Target,
    pub key: Option<&'d DataKey>,
    /// For a part: its number, and the weight of its upload so far.
    pub part: Option<(u16, u32)>,
}

impl Destination<'_> {
    /// Stores a body, and deduplicates it if the bucket does.
    pub async fn store(self, body: Body) -> Result<Written, OpError> {
        let Self { cell, caller, target, key, .. } = self;
        let deduplicates = self.deduplicates(body.len)?;
        let Some(key) = key.filter(|_| deduplicates) else { return self.store_whole(body).await };
        store::check_room(cell)?;
        let blobs = Blobs::new(cell, caller, target.bucket.owner, key.secret());
        let previous = self.previous()?;
        caller.before_commit(dedup::store(&blobs, body, previous, self.weight_max())).await
    }

    /// Copies bytes `range` of an object, by reference if possible.
    pub async fn copy(
        self,
        view: IndexView,
        original: Original,
        range: Range<u64>,
        algorithm: Option<ChecksumAlgorithm>,
    ) -> Result<Written, OpError> {
        let Self { cell, caller, .. } = self;
        let len = range.end - range.start;
        store::check_room(cell)?;
        let reference = self.reference(&original, range.clone())?;
        let Original { object, key, .. } = original;
        let Some((layout, shared)) = reference else {
            let stream = store::copy(cell, caller, view, Content::of(object, key), range).await?;
            let stated = Stated { checksum: algorithm.map(StatedChecksum::unstated), ..Stated::default() };
            return self.store(Body { stream, len: Some(len), stated }).await;
        };
        let inline = if let Layout::Inline(blob) = layout { Some(view.inline_body(blob)?) } else { None };
        let checksum = object.checksum.clone().filter(|checksum| Some(checksum.algorithm) == algorithm);
        let mut body = Ingested { len, etag: object.etag, checksum, inline };
        // As in S3, a copy has the MD5 of its bytes as its ETag. That is not recorded for a range or a multipart object.
        if len < object.len || body.etag.parts.is_some() || body.checksum.is_some() != algorithm.is_some() {
            let stream = store::copy(cell, caller, view, Content::of(object, key), range).await?;
            let hashing = stream.err_into().try_fold(Hashing::new(&cell.md5_pool, algorithm, false), Hashing::add);
            let digested = caller.before_commit(hashing.boxed()).await?.finish().await?;
            body.etag = self.key.map_or(digested.etag, |key| key.etag(digested.etag));
            body.checksum = digested.checksum;
        }
        Ok(Written { body, layout, shared: Some(shared), leases: Vec::new() })
    }

    /// Submits the command that references the bytes. If they can no longer be shared, stores them again and submits another.
    pub async fn commit(
        self,
        written: Written,
        command: impl Fn(&Written, BucketId) -> Command,
    ) -> Result<Done, OpError> {
        let Self { cell, caller, target, .. } = self;
        let first = |bucket| command(&written, bucket);
        match target.execute(cell, caller, caller.request, cell.commit_deadline(), first).await {
            Err(OpError::Refused(Refusal::NotShared)) => {}
            outcome => return outcome,
        }
        let caller = &Caller { deadline: cell.commit_deadline(), ..caller.clone() };
        let own = Destination { caller, ..self }.unshare(written).boxed().await?;
        target.execute(cell, caller, caller.request, cell.commit_deadline(), |bucket| command(&own, bucket)).await
    }

    /// Copies shared bytes into a blob of their own. Released blobs stay readable for the grace period. After that the request fails, and the client retries.
    async fn unshare(self, written: Written) -> Result<Written, OpError> {
        let Self { cell, caller, .. } = self;
        let Written { body, layout, shared, leases: _held } = written;
        let (Shared { manifest, origins, .. }, mut key) = shared.zip(self.key.cloned()).ok_or(Refusal::NotShared)?;
        key.encryption.origins = origins;
        let Ingested { len, etag, checksum, inline } = body;
        let again = match (layout, inline) {
            (Layout::Inline(blob), Some(stored)) => Body::from_bytes(store::decrypt_inline(&key, blob, len, stored)?),
            (layout, _) => {
                let content = Content { layout, manifest, len, key: Some(key) };
                let stream = store::copy(cell, caller, cell.index.local(), content, 0..len).await?;
                Body { stream, len: Some(len), stated: Stated::default() }
            }
        };
        let mut own = self.store_whole(again).await?;
        own.body.etag = etag;
        own.body.checksum = checksum;
        Ok(own)
    }

    async fn store_whole(self, body: Body) -> Result<Written, OpError> {
        let Self { cell, caller, target, key, part } = self;
        let may_inline = part.is_none() && cell.has_inline_room()?;
        let cut = ChunkingPolicy { inline_bytes_max: cell.cut.inline_bytes_max.filter(|_| may_inline), ..cell.cut };
        Ok(store::take(cell, caller, target.bucket.owner, cut, key, body).await?.into())
    }

    fn weight_max(self) -> u32 {
        WRITE_WEIGHT_MAX.min(UPLOAD_WEIGHT_MAX.saturating_sub(self.part.map_or(0, |(_, weight)| weight)))
    }

    /// Other accounts' uploads are not deduplicated, because their speed would reveal which data the owner has.
    /// Archive manifests are not either, because one damaged chunk would make all similar archives unreadable.
    fn deduplicates(self, len: Option<u64>) -> Result<bool, OpError> {
        Ok(dedup::applies(self.cell, &self.target.bucket, self.key, len)?
            && self.caller.is_of(self.target.bucket.owner)
            && !self.target.place().key.ends_with(bulkhead_pieces::MANIFEST_SUFFIX)
            && dedup::least_weight(len) < self.weight_max())
    }

    /// The runs of the key's current object, or of its part with the same number.
    fn previous(self) -> Result<Vec<Run>, OpError> {
        let object = self.cell.index.local().object(self.target.bucket.id, self.target.place().key)?;
        let Some(object) = object.filter(|object| object.manifest.is_some()) else { return Ok(Vec::new()) };
        let Some((number, _)) = self.part else { return Ok(object.runs(0..PART_BYTES_MAX)) };
        let before = |end| object.parts.iter().filter(|part| part.number < end).map(|part| part.len).sum();
        Ok(object.runs(before(number)..before(number + 1)))
    }

    /// The layout that shares bytes `range` of an object; `None` if they must be copied.
    fn reference(self, original: &Original, range: Range<u64>) -> Result<Option<(Layout, Shared)>, OpError> {
        let Original { bucket, object, key } = original;
        let Some((from, to)) = key.as_ref().zip(self.key) else { return Ok(None) };
        let is_upgraded = self.cell.index.replica().version() >= V14;
        if !is_upgraded || range.is_empty() || bucket.owner != self.target.bucket.owner || !from.has_secret_of(to) {
            return Ok(None);
        }
        let references = References { source: Some(bucket.id), ..References::default() };
        if let Layout::Inline(_) = object.layout {
            let shared = Shared { manifest: None, origins: from.encryption.origins.clone(), references };
            return Ok(self.part.is_none().then(|| (object.layout.clone(), shared)));
        }
        let len = range.end - range.start;
        let runs = object.runs(range);
        // Tenants deduplicate existing objects by copying them.
        let is_packed = runs.iter().filter_map(|run| run.source).all(|source| source.pieces > 0);
        // Reading a damaged source makes the copy fail, instead of replacing an intact object.
        if (!is_packed && self.deduplicates(Some(len))?) || runs.iter().any(|run| may_be_lost(self.cell, run)) {
            return Ok(None);
        }
        let assembly: Assembly = runs.into_iter().collect();
        // Only with SSE-S3 can the cell rewrite a blob that is mostly unused.
        let is_allowed = assembly.weight() <= self.weight_max()
            && (assembly.manifest.is_none() || to.encryption.kind == KeyKind::Account);
        let Assembly { segments, manifest, origins } = assembly;
        Ok(is_allowed.then_some((Layout::Segments(segments), Shared { manifest, origins, references })))
    }
}

/// Whether a chunk of the run is lost, or is damaged on this node and not yet repaired.
pub(super) fn may_be_lost(cell: &NodeContext, run: &Run) -> bool {
    let segments = run.source.map(|source| source.segment).into_iter().collect();
    Slices::new(segments, run.offset..run.offset + run.len, u32::MAX)
        .map(|slice| chunk_id(slice.blob, slice.chunk.index))
        .any(|chunk| cell.chunks.repairs().is_lost(chunk) || cell.chunks.local().is_damaged(chunk))
}
