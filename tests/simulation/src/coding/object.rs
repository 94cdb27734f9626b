//! Helpers that follow one object through the stages of erasure coding, in a simulated cell that uses 5 data shards and
//! 4 parity shards.

use super::{
    CALL_TIMEOUT,
    shard_audit::{self, DiskLocation},
};
use crate::{
    client::{BUCKET, Reply, RequestOutcome},
    final_checks::{chunks_of, referenced_blobs},
    host::CELL_NAMES,
    net::HostId,
    recorder::generate_content,
    world::CellSimulation,
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore, CopyHealth};
use bulkhead_cell_index::{coding::CodingPhase, record::BlobId};
use bulkhead_loadtest::client::{Payload, RawRequest};
use bulkhead_model::erasure::ErasureScheme;
use bytes::Bytes;
use http::Method;
use tokio::time::Instant;

pub const SCHEME: ErasureScheme = ErasureScheme::FivePlusFour;
pub const COPIES_PER_CHUNK: usize = 3;
/// The size of the test object: two full chunks and a short one.
const OBJECT_BYTES: usize = 150_001;
/// The number of attempts per request, which is enough to outlast a restart and an election.
pub const ATTEMPTS_MAX: u32 = 40;

/// The stages of erasure coding, as they can be observed from outside the cell. In `Coded`, the index records the
/// shards but still requires the full copies. In `ShardsOnly`, it no longer requires the copies, but none has been
/// freed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Replicated,
    SomeShards,
    /// All shards are stored. They are being verified, or the blob is being marked as coded in the index.
    AllShards,
    Coded,
    ShardsOnly,
    SomeCopiesFreed,
}

impl Stage {
    pub const ALL: [Self; 6] =
        [Self::Replicated, Self::SomeShards, Self::AllShards, Self::Coded, Self::ShardsOnly, Self::SomeCopiesFreed];
}

pub struct TrackedObject {
    pub key: String,
    body: Bytes,
    pub blob: BlobId,
    pub chunks: Vec<ChunkId>,
}

impl TrackedObject {
    pub fn shards(&self) -> Vec<ChunkId> {
        self.chunks.iter().flat_map(|chunk| chunk.shard_ids(SCHEME)).collect()
    }
}

impl CellSimulation {
    /// Sends a request, and retries while the cell gives no definite response.
    pub(super) fn send_with_retries(
        &mut self,
        method: Method,
        key: &str,
        body: Option<Bytes>,
        max_attempts: u32,
    ) -> Result<Option<Reply>, String> {
        let mut client = self.new_client(0);
        let key = key.to_owned();
        let task = self.client_machine.runtime.spawn(async move {
            for _ in 0..max_attempts {
                let mut request = RawRequest::new(method.clone(), BUCKET, &key);
                if let Some(body) = &body {
                    request = request.with_payload(Payload::Bytes(body.clone()));
                }

                match client.send(method.as_str(), request).await {
                    RequestOutcome::Succeeded(reply) => return Ok(Some(reply)),
                    RequestOutcome::Rejected(reason) => return Err(format!("{method} {key} was refused: {reason}")),
                    RequestOutcome::NotExecuted | RequestOutcome::Unknown => client.pause_before_retry().await,
                }
            }

            Ok(None)
        });

        self.run_until_finished(task, "a request")?
    }

    pub(super) fn put_object(&mut self) -> Result<TrackedObject, String> {
        let list_blobs = |simulation: &Self| -> Vec<_> {
            simulation.running_nodes(CELL_NAMES[0]).iter().flat_map(|node| referenced_blobs(&node.replica)).collect()
        };
        let blobs_before = list_blobs(self);
        let key = format!("object-{}", self.now_ms);
        let body = generate_content(self.now_ms, OBJECT_BYTES);
        self.send_with_retries(Method::PUT, &key, Some(body.clone()), ATTEMPTS_MAX)?
            .ok_or("an object cannot be written")?;

        let new_blob = list_blobs(self).into_iter().find(|blob| !blobs_before.contains(blob));
        let (blob, len, chunk_bytes) = new_blob.ok_or("an object has no blob")?;
        Ok(TrackedObject { key, body, blob, chunks: chunks_of(blob, len, chunk_bytes).collect() })
    }

    pub(super) fn delete_object(&mut self, object: &TrackedObject) -> Result<(), String> {
        self.send_with_retries(Method::DELETE, &object.key, None, ATTEMPTS_MAX)?
            .ok_or("an object cannot be deleted")?;
        Ok(())
    }

    /// Whether a GET succeeds. Wrong bytes and `NoSuchKey` are errors.
    pub(super) fn is_readable(&mut self, object: &TrackedObject, max_attempts: u32) -> Result<bool, String> {
        match self.send_with_retries(Method::GET, &object.key, None, max_attempts)? {
            Some(reply) if reply.body != object.body => Err(format!("{} has wrong bytes", object.key)),
            reply => Ok(reply.is_some()),
        }
    }

    pub(super) fn read_object(&mut self, object: &TrackedObject) -> Result<(), String> {
        if self.is_readable(object, ATTEMPTS_MAX)? { Ok(()) } else { Err(format!("{} cannot be read", object.key)) }
    }

    /// Calls a node's chunk store.
    pub(super) fn call_chunk_store<F: Future<Output: Send + 'static> + Send + 'static>(
        &mut self,
        id: HostId,
        call: impl FnOnce(ChunkStore, Instant) -> F,
    ) -> Result<F::Output, String> {
        let host = &self.hosts[id - 1];
        let (Some(machine), Some(handles)) = (&host.machine, host.node_handles()) else {
            return Err(format!("node {id} is down"));
        };
        let deadline = machine.runtime.block_on(async { machine.env.clock.now() }) + CALL_TIMEOUT;
        let task = machine.runtime.spawn(call(handles.context.chunks.clone(), deadline));
        self.run_until_finished(task, "a call of the chunk store")
    }

    /// Returns the location of every disk on which a running node stores one of these chunk copies or shards.
    pub(super) fn stored_locations(&self, ids: &[ChunkId]) -> Vec<DiskLocation> {
        let nodes = self.running_nodes(CELL_NAMES[0]);
        ids.iter().flat_map(|id| shard_audit::locations(&nodes, *id)).collect()
    }

    /// Returns the node that stores a shard.
    pub(super) fn node_storing_shard(&self, shard: ChunkId) -> Result<HostId, String> {
        let mut running_ids =
            self.nodes_in_cell(CELL_NAMES[0]).into_iter().filter(|id| self.hosts[id - 1].node_handles().is_some());
        let node_storing_shard =
            self.stored_locations(&[shard]).first().and_then(|location| running_ids.nth(location.node));
        node_storing_shard.ok_or_else(|| format!("no node has shard {shard}"))
    }

    /// The most advanced stage that the object has reached on any node.
    pub(super) fn stage(&self, object: &TrackedObject) -> Stage {
        let nodes = self.running_nodes(CELL_NAMES[0]);
        let rows = nodes.iter().filter_map(|node| shard_audit::coded_blob_row(&node.replica, object.blob));
        let recorded_stages = rows.map(|row| match row.phase {
            CodingPhase::CopiesAndShards => Stage::Coded,
            CodingPhase::ShardsOnly
                if self.stored_locations(&object.chunks).len() >= COPIES_PER_CHUNK * object.chunks.len() =>
            {
                Stage::ShardsOnly
            }
            CodingPhase::ShardsOnly => Stage::SomeCopiesFreed,
        });

        recorded_stages.max().unwrap_or_else(|| match self.stored_locations(&object.shards()).len() {
            0 => Stage::Replicated,
            stored_shards if stored_shards < SCHEME.total_shards() * object.chunks.len() => Stage::SomeShards,
            _ => Stage::AllShards,
        })
    }

    /// Simulates until the first millisecond in which the object has reached `target_stage`.
    pub(super) fn run_until_stage(&mut self, object: &TrackedObject, target_stage: Stage) -> Result<(), String> {
        self.eventually(1, |simulation| match simulation.stage(object) {
            stage if stage < target_stage => {
                Err(format!("{} is in stage {stage:?} instead of {target_stage:?}", object.key))
            }
            _ => Ok(()),
        })
    }

    /// Checks the locations of all shards, and verifies each one by reading it from disk.
    pub(super) fn verify_shards(&mut self, object: &TrackedObject) -> Result<(), String> {
        let nodes = self.running_nodes(CELL_NAMES[0]);
        object.chunks.iter().try_for_each(|chunk| shard_audit::check_shard_placement(&nodes, *chunk, SCHEME))?;
        for shard in object.shards() {
            let verify = |chunk_store: ChunkStore, deadline| async move {
                chunk_store.local_store().verify(shard, deadline).await
            };
            match self.call_chunk_store(self.node_storing_shard(shard)?, verify)? {
                Ok(CopyHealth::Intact { .. }) => {}
                other => return Err(format!("shard {shard} of a coded blob is {other:?}")),
            }
        }

        Ok(())
    }
}
