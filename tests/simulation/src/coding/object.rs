//! Follows one object through the stages of its coding, in a cell with scheme 5+4.

use super::{
    CALL_TIMEOUT,
    audit::{self, Location},
};
use crate::{
    book::content,
    client::{BUCKET, Ended, Reply},
    host::CELLS,
    net::HostId,
    settle::{chunks_of, named_blobs},
    world::World,
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore, Health};
use bulkhead_cell_index::{coding::Phase, record::BlobId};
use bulkhead_loadtest::client::{Call, Payload};
use bulkhead_model::erasure::Scheme;
use bytes::Bytes;
use http::Method;
use tokio::time::Instant;

pub const SCHEME: Scheme = Scheme::FivePlusFour;
pub const COPIES: usize = 3;
/// Two full chunks and a short one.
const OBJECT_BYTES: usize = 150_001;
/// Enough attempts at a request to outlast a restart and an election.
pub const TRIES: u32 = 40;

/// The steps of coding, as they can be observed from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Replicated,
    SomeShards,
    /// The shards are being read back, or the phase is being committed.
    AllShards,
    Coded,
    ShardsOnly,
    SomeCopiesFreed,
}

impl Stage {
    pub const ALL: [Self; 6] =
        [Self::Replicated, Self::SomeShards, Self::AllShards, Self::Coded, Self::ShardsOnly, Self::SomeCopiesFreed];
}

pub struct Object {
    pub key: String,
    body: Bytes,
    pub blob: BlobId,
    pub chunks: Vec<ChunkId>,
}

impl Object {
    pub fn shards(&self) -> Vec<ChunkId> {
        self.chunks.iter().flat_map(|chunk| chunk.shards(SCHEME)).collect()
    }
}

impl World {
    /// Sends a request, and retries while the cell gives no definite response.
    pub(super) fn request(
        &mut self,
        method: Method,
        key: &str,
        body: Option<Bytes>,
        tries: u32,
    ) -> Result<Option<Reply>, String> {
        let mut client = self.client(0);
        let key = key.to_owned();
        let task = self.clients.runtime.spawn(async move {
            for _ in 0..tries {
                let mut call = Call::new(method.clone(), BUCKET, &key);
                if let Some(body) = &body {
                    call = call.payload(Payload::Bytes(body.clone()));
                }
                match client.ask(method.as_str(), call).await {
                    Ended::Done(reply) => return Ok(Some(reply)),
                    Ended::Refused(why) => return Err(format!("{method} {key} was refused: {why}")),
                    Ended::Not | Ended::Unknown => client.pause().await,
                }
            }
            Ok(None)
        });
        self.wait(task, "a request")?
    }

    pub(super) fn put_object(&mut self) -> Result<Object, String> {
        let blobs = |world: &Self| -> Vec<_> {
            world.running_nodes(CELLS[0]).iter().flat_map(|node| named_blobs(&node.replica)).collect()
        };
        let before = blobs(self);
        let key = format!("object-{}", self.now);
        let body = content(self.now, OBJECT_BYTES);
        self.request(Method::PUT, &key, Some(body.clone()), TRIES)?.ok_or("an object cannot be written")?;
        let new = blobs(self).into_iter().find(|blob| !before.contains(blob));
        let (blob, len, chunk_bytes) = new.ok_or("an object has no blob")?;
        Ok(Object { key, body, blob, chunks: chunks_of(blob, len, chunk_bytes).collect() })
    }

    pub(super) fn delete_object(&mut self, object: &Object) -> Result<(), String> {
        self.request(Method::DELETE, &object.key, None, TRIES)?.ok_or("an object cannot be deleted")?;
        Ok(())
    }

    /// Whether a GET succeeds. Wrong bytes and `NoSuchKey` are errors.
    pub(super) fn is_readable(&mut self, object: &Object, tries: u32) -> Result<bool, String> {
        match self.request(Method::GET, &object.key, None, tries)? {
            Some(reply) if reply.body != object.body => Err(format!("{} has wrong bytes", object.key)),
            reply => Ok(reply.is_some()),
        }
    }

    pub(super) fn read_object(&mut self, object: &Object) -> Result<(), String> {
        if self.is_readable(object, TRIES)? { Ok(()) } else { Err(format!("{} cannot be read", object.key)) }
    }

    /// Calls a node's chunk store.
    pub(super) fn on_node<F: Future<Output: Send + 'static> + Send + 'static>(
        &mut self,
        id: HostId,
        call: impl FnOnce(ChunkStore, Instant) -> F,
    ) -> Result<F::Output, String> {
        let host = &self.hosts[id - 1];
        let (Some(up), Some(parts)) = (&host.up, host.parts()) else { return Err(format!("node {id} is down")) };
        let deadline = up.runtime.block_on(async { up.env.clock.now() }) + CALL_TIMEOUT;
        let task = up.runtime.spawn(call(parts.cell.chunks.clone(), deadline));
        self.wait(task, "a call of the chunk store")
    }

    /// All records of these copies or shards on the running nodes.
    pub(super) fn records(&self, ids: &[ChunkId]) -> Vec<Location> {
        let nodes = self.running_nodes(CELLS[0]);
        ids.iter().flat_map(|id| audit::locations(&nodes, *id)).collect()
    }

    /// The node that has a shard.
    pub(super) fn holder(&self, shard: ChunkId) -> Result<HostId, String> {
        let mut running = self.ids_in(CELLS[0]).into_iter().filter(|id| self.hosts[id - 1].parts().is_some());
        let holder = self.records(&[shard]).first().and_then(|location| running.nth(location.node));
        holder.ok_or_else(|| format!("no node has shard {shard}"))
    }

    /// The latest stage that any node has seen.
    pub(super) fn stage(&self, object: &Object) -> Stage {
        let nodes = self.running_nodes(CELLS[0]);
        let rows = nodes.iter().filter_map(|node| audit::coding_of(&node.replica, object.blob));
        let recorded = rows.map(|row| match row.phase {
            Phase::Coded => Stage::Coded,
            Phase::ShardsOnly if self.records(&object.chunks).len() >= COPIES * object.chunks.len() => {
                Stage::ShardsOnly
            }
            Phase::ShardsOnly => Stage::SomeCopiesFreed,
        });
        recorded.max().unwrap_or_else(|| match self.records(&object.shards()).len() {
            0 => Stage::Replicated,
            stored if stored < SCHEME.total() * object.chunks.len() => Stage::SomeShards,
            _ => Stage::AllShards,
        })
    }

    /// Stops in the first millisecond in which the object has reached a stage.
    pub(super) fn reach(&mut self, object: &Object, wanted: Stage) -> Result<(), String> {
        self.eventually(1, |world| match world.stage(object) {
            stage if stage < wanted => Err(format!("{} is in stage {stage:?} instead of {wanted:?}", object.key)),
            _ => Ok(()),
        })
    }

    /// Checks the locations of all shards, and reads each one from the medium.
    pub(super) fn verify_shards(&mut self, object: &Object) -> Result<(), String> {
        let nodes = self.running_nodes(CELLS[0]);
        object.chunks.iter().try_for_each(|chunk| audit::spread(&nodes, *chunk, SCHEME))?;
        for shard in object.shards() {
            let verify = |chunks: ChunkStore, deadline| async move { chunks.local().verify(shard, deadline).await };
            match self.on_node(self.holder(shard)?, verify)? {
                Ok(Health::Whole { .. }) => {}
                other => return Err(format!("shard {shard} of a coded blob is {other:?}")),
            }
        }
        Ok(())
    }
}
