//! The data of a new object or part before it is committed: a new blob, deduplicated pieces, or the blobs of a copy's
//! source.
//!
//! References to shared data enlarge the index record of an object. Their estimated size is limited for each write and
//! for each multipart upload.

use super::{
    Caller, NodeContext, OpError,
    blob_io::{self, AccountBlobStore, ObjectData, StoredBody},
    body::{Body, DeclaredChecksum, DeclaredDigests},
    bucket::WriteTarget,
    data_keys::DataKey,
    dedup,
    digests::BodyHasher,
    range::{ChunkSlices, chunk_id},
    space_wait,
    upload_body::{ChunkingPolicy, VerifiedBody},
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    encryption::EncryptionKeyKind,
    manifest::{AssembledLayout, Manifest, OriginBlobIds, Run},
    record::{Bucket, BucketId, ChecksumAlgorithm, Layout, Object},
    running_reads::ReadPin,
    sharing::BlobReferences,
    upload_epochs::BlobLease,
    view::IndexView,
};
use bulkhead_cell_limits::{
    PART_BYTES_MAX,
    dedup::{UPLOAD_MANIFEST_BYTES_MAX, WRITE_MANIFEST_BYTES_MAX},
};
use futures::{FutureExt as _, TryStreamExt as _};
use std::{ops::Range, sync::Arc};

pub(super) struct StagedData {
    pub body: VerifiedBody,
    pub layout: Layout,
    /// The references to data that other objects may also use. `None` if the data is a single new blob.
    pub shared_data: Option<SharedData>,
    /// These leases keep new chunks from being freed until the outcome of the commit is known.
    pub leases: Vec<BlobLease>,
    /// Keeps shared blobs readable, because they are copied if they lose their last reference before the commit.
    pub read_pin: Option<Arc<ReadPin>>,
}

#[derive(Clone)]
pub(super) struct SharedData {
    pub manifest: Option<Box<Manifest>>,
    pub origin_blob_ids: OriginBlobIds,
    pub references: BlobReferences,
}

impl From<StoredBody> for StagedData {
    fn from(stored_body: StoredBody) -> Self {
        Self {
            layout: stored_body.layout(),
            body: stored_body.body,
            shared_data: None,
            leases: vec![stored_body.lease],
            read_pin: None,
        }
    }
}

/// The source of a copy.
pub(super) struct CopySource {
    pub bucket: Bucket,
    pub object: Object,
    pub data_key: Option<DataKey>,
}

/// Stores and commits the data of the object or part that a request writes.
#[derive(Clone, Copy)]
pub(super) struct ObjectWriter<'d> {
    pub node: &'d NodeContext,
    pub caller: &'d Caller,
    pub target: &'d WriteTarget,
    pub data_key: Option<&'d DataKey>,
    /// Set when writing a part. Holds the part number, and the estimated size of the manifests (references to shared
    /// data) that the upload's parts already have.
    pub part_number_and_used_manifest_bytes: Option<(u16, u32)>,
}

impl ObjectWriter<'_> {
    /// Stores a body, and deduplicates it if the bucket has deduplication enabled.
    pub async fn store(self, body: Body) -> Result<StagedData, OpError> {
        let Self { node, caller, target, data_key: key, .. } = self;
        let should_deduplicate = self.should_deduplicate(body.len)?;
        let Some(key) = key.filter(|_| should_deduplicate) else { return self.store_as_single_blob(body).await };
        space_wait::fail_unless_reclaiming(node, space_wait::check_disk_space(node))?;
        let blob_store = AccountBlobStore::new(node, caller, target.bucket.owner, key.secret());
        let runs_of_replaced_data = self.runs_of_replaced_data()?;
        let store = async {
            let data = dedup::store(&blob_store, body, runs_of_replaced_data, self.manifest_bytes_max()).await?;
            // A body that consists of known pieces stores no chunk, and so has not waited yet.
            space_wait::wait_for_index_space(node, caller, 0).await?;
            Ok(data)
        };
        caller.await_input_before_commit(store).await
    }

    /// Copies the bytes in `range` of an object, by reference if possible.
    pub async fn copy(
        self,
        view: IndexView,
        copy_source: CopySource,
        range: Range<u64>,
        algorithm: Option<ChecksumAlgorithm>,
    ) -> Result<StagedData, OpError> {
        let Self { node, caller, .. } = self;
        let len = range.end - range.start;
        caller.await_input_before_commit(space_wait::wait_for_index_space(node, caller, 0)).await?;

        let shared_layout = self.share_by_reference(&copy_source, range.clone())?;
        let CopySource { object, data_key: key, .. } = copy_source;
        let Some((layout, shared_data)) = shared_layout else {
            let stream =
                blob_io::read_for_copy(node, caller, view, ObjectData::from_object(object, key), range).await?;
            let declared_digests = DeclaredDigests {
                checksum: algorithm.map(DeclaredChecksum::without_expected_value),
                ..DeclaredDigests::default()
            };
            return self.store(Body { stream, len: Some(len), declared_digests }).await;
        };

        let read_pin = Some(Arc::new(node.index.running_reads().pin(layout.chunked_blobs())));
        let inline_data = if let Layout::Inline(blob) = layout { Some(view.inline_body(blob)?) } else { None };
        let checksum = object.checksum.clone().filter(|checksum| Some(checksum.algorithm) == algorithm);
        let mut body = VerifiedBody { len, etag: object.etag, checksum, inline_data };

        // As in S3, a copy has the MD5 of its bytes as its ETag. The MD5 is not recorded for a range or a multipart
        // object, so it must be computed.
        if len < object.len || body.etag.part_count.is_some() || body.checksum.is_some() != algorithm.is_some() {
            let stream =
                blob_io::read_for_copy(node, caller, view, ObjectData::from_object(object, key), range).await?;
            let hashing =
                stream.err_into().try_fold(BodyHasher::new(&node.md5_pool, algorithm, false), BodyHasher::update);
            let body_digests = caller.await_input_before_commit(hashing.boxed()).await?.finish().await?;
            body.etag = self.data_key.map_or(body_digests.etag, |key| key.etag(body_digests.etag));
            body.checksum = body_digests.checksum;
        }

        Ok(StagedData { body, layout, shared_data: Some(shared_data), leases: Vec::new(), read_pin })
    }

    /// Submits the command that references the data. If the data can no longer be shared, stores it again and submits a
    /// second command.
    pub async fn commit(
        self,
        staged_data: StagedData,
        build_command: impl Fn(&StagedData, BucketId) -> Command,
    ) -> Result<CommandResponse, OpError> {
        let Self { node, caller, target, .. } = self;
        let build_first_command = |bucket| build_command(&staged_data, bucket);
        match target.execute(node, caller, caller.request_id, node.commit_deadline(), build_first_command).await {
            Err(OpError::Rejected(Rejection::BlobNotShareable)) => {}
            outcome => return outcome,
        }

        let caller = &Caller { deadline: node.commit_deadline(), ..caller.clone() };
        let unshared_data = ObjectWriter { caller, ..self }.copy_into_new_blob(staged_data).boxed().await?;
        target
            .execute(node, caller, caller.request_id, node.commit_deadline(), |bucket| {
                build_command(&unshared_data, bucket)
            })
            .await
    }

    /// Copies shared data into a new blob. The shared blobs may have lost their last reference, in which case they stay
    /// readable for the grace period at most. After that the request fails, and the client retries.
    async fn copy_into_new_blob(self, staged_data: StagedData) -> Result<StagedData, OpError> {
        let Self { node, caller, .. } = self;
        let StagedData { body, layout, shared_data, leases: _leases, read_pin: _read_pin } = staged_data;
        let (SharedData { manifest, origin_blob_ids, .. }, mut key) =
            shared_data.zip(self.data_key.cloned()).ok_or(Rejection::BlobNotShareable)?;
        key.encryption.origin_blob_ids = origin_blob_ids;

        let VerifiedBody { len, etag, checksum, inline_data } = body;
        let plaintext_body = match (layout, inline_data) {
            (Layout::Inline(blob), Some(ciphertext)) => {
                Body::from_bytes(blob_io::decrypt_inline(&key, blob, len, ciphertext)?)
            }
            (layout, _) => {
                let object_data = ObjectData { layout, manifest, len, data_key: Some(key) };
                let stream = blob_io::read_for_copy(node, caller, node.index.local_view(), object_data, 0..len).await?;
                Body { stream, len: Some(len), declared_digests: DeclaredDigests::default() }
            }
        };

        let mut unshared_data = self.store_as_single_blob(plaintext_body).await?;
        unshared_data.body.etag = etag;
        unshared_data.body.checksum = checksum;
        Ok(unshared_data)
    }

    async fn store_as_single_blob(self, body: Body) -> Result<StagedData, OpError> {
        let Self { node, caller, target, data_key: key, part_number_and_used_manifest_bytes: part_info } = self;
        let may_inline = part_info.is_none() && node.has_inline_capacity()?;
        let chunking =
            ChunkingPolicy { inline_bytes_max: node.chunking.inline_bytes_max.filter(|_| may_inline), ..node.chunking };
        Ok(blob_io::store_body(node, caller, target.bucket.owner, chunking, key, body).await?.into())
    }

    fn manifest_bytes_max(self) -> u32 {
        WRITE_MANIFEST_BYTES_MAX.min(
            UPLOAD_MANIFEST_BYTES_MAX
                .saturating_sub(self.part_number_and_used_manifest_bytes.map_or(0, |(_, used_bytes)| used_bytes)),
        )
    }

    /// Whether to deduplicate the write. Uploads by other accounts are never deduplicated, because their speed would
    /// reveal which data the bucket's owner already has. The file listings that `bulkhead archive` stores (archive
    /// manifests) are also excluded, because one damaged shared chunk would make all similar archives unreadable.
    fn should_deduplicate(self, len: Option<u64>) -> Result<bool, OpError> {
        Ok(dedup::should_deduplicate(self.node, &self.target.bucket, self.data_key, len)?
            && self.caller.belongs_to(self.target.bucket.owner)
            && !self.target.location().key.ends_with(bulkhead_pieces::ARCHIVE_MANIFEST_SUFFIX)
            && dedup::min_manifest_bytes(len) < self.manifest_bytes_max())
    }

    /// Returns the runs of the object that currently has the destination key, or, when writing a part, the runs of that
    /// object's part with the same number. Returns no runs if the object has no manifest.
    fn runs_of_replaced_data(self) -> Result<Vec<Run>, OpError> {
        let object = self.node.index.local_view().object(self.target.bucket.id, self.target.location().key)?;
        let Some(object) = object.filter(|object| object.manifest.is_some()) else { return Ok(Vec::new()) };
        let Some((number, _)) = self.part_number_and_used_manifest_bytes else {
            return Ok(object.runs(0..PART_BYTES_MAX));
        };
        let offset_of_part =
            |part_number| object.parts.iter().filter(|part| part.number < part_number).map(|part| part.len).sum();
        Ok(object.runs(offset_of_part(number)..offset_of_part(number + 1)))
    }

    /// Returns a layout that shares `range` of an object by reference, or `None` if the bytes must be copied.
    fn share_by_reference(
        self,
        copy_source: &CopySource,
        range: Range<u64>,
    ) -> Result<Option<(Layout, SharedData)>, OpError> {
        let CopySource { bucket, object, data_key: key } = copy_source;
        let Some((source_key, destination_key)) = key.as_ref().zip(self.data_key) else { return Ok(None) };
        if range.is_empty() || bucket.owner != self.target.bucket.owner || !source_key.has_same_secret(destination_key)
        {
            return Ok(None);
        }

        let references = BlobReferences { source_bucket: Some(bucket.id), ..BlobReferences::default() };
        if let Layout::Inline(_) = object.layout {
            let shared_data = SharedData {
                manifest: None,
                origin_blob_ids: source_key.encryption.origin_blob_ids.clone(),
                references,
            };
            return Ok(self
                .part_number_and_used_manifest_bytes
                .is_none()
                .then(|| (object.layout.clone(), shared_data)));
        }

        let len = range.end - range.start;
        let runs = object.runs(range);
        // Tenants deduplicate existing objects by copying them. If deduplication applies and the source is not yet
        // stored in packs (blobs of deduplicated pieces), copy the bytes instead of sharing them.
        let is_stored_in_packs = runs.iter().filter_map(|run| run.source).all(|source| source.piece_count > 0);

        // A source that may be damaged is read instead of shared, so that the copy fails and does not replace an intact
        // object.
        if (!is_stored_in_packs && self.should_deduplicate(Some(len))?)
            || runs.iter().any(|run| has_lost_or_damaged_chunk(self.node, run))
        {
            return Ok(None);
        }

        let assembled_layout: AssembledLayout = runs.into_iter().collect();
        // A layout with a manifest may use only a small part of each blob. Allow it only with SSE-S3, because only then
        // can the cell rewrite such blobs to reclaim the space.
        let is_allowed = assembled_layout.estimated_metadata_size() <= self.manifest_bytes_max()
            && (assembled_layout.manifest.is_none()
                || destination_key.encryption.key_kind == EncryptionKeyKind::Account);
        let AssembledLayout { segments, manifest, origin_blob_ids } = assembled_layout;
        Ok(is_allowed.then_some((Layout::Segments(segments), SharedData { manifest, origin_blob_ids, references })))
    }
}

/// Whether a chunk of the run is lost, or is damaged on this node and not yet repaired.
pub(super) fn has_lost_or_damaged_chunk(node: &NodeContext, run: &Run) -> bool {
    let segments = run.source.map(|source| source.segment).into_iter().collect();
    ChunkSlices::new(segments, run.offset..run.offset + run.len, u32::MAX)
        .map(|slice| chunk_id(slice.blob, slice.chunk.index))
        .any(|chunk| node.chunks.repair_queue().is_lost(chunk) || node.chunks.local_store().is_damaged(chunk))
}
