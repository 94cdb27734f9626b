//! Reconstructs a whole chunk from any sufficient set of its shards. A shard consists of a *body* (data or parity) and
//! a *trailer* with the chunk's length and checksum.

use super::codec::{ShardBody, Stripe, concat_parts, most_common_chunk_crc, shard_len};
use crate::{ChunkRepairError, ReplicaReadError, chunk_store::ChunkStoreInner, io_pacer::IoClass};
use bulkhead_cell_limits::REBUILD_HEDGE_DELAY;
use bulkhead_model::api::cell::Member;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::collections::{BTreeSet, VecDeque};
use tokio::time::{Instant, sleep};

/// A node that may have a shard.
struct ShardSource {
    shard_number: usize,
    member: Member,
    /// Whether the topology assigns the shard to this node. False for the other nodes in the assigned node's AZ, which
    /// may still have the shard after the cell's membership has changed.
    is_assigned: bool,
}

/// Reads enough shards, decodes them and verifies the result. The shards in `shards_to_avoid` are read last.
///
/// # Errors
/// Returns [`ChunkRepairError::NoIntactCopy`] only if it is certain that too few shards exist.
pub(crate) async fn reconstruct(
    store: &ChunkStoreInner,
    stripe: Stripe,
    shards_to_avoid: &[usize],
    class: IoClass,
    deadline: Instant,
) -> Result<Bytes, ChunkRepairError> {
    reconstruct_parts(store, stripe, shards_to_avoid, class, deadline).await.map(|parts| concat_parts(&parts))
}

/// Like [`reconstruct`], but returns the chunk as one buffer per data shard instead of concatenating them.
pub(super) async fn reconstruct_parts(
    store: &ChunkStoreInner,
    stripe: Stripe,
    shards_to_avoid: &[usize],
    class: IoClass,
    deadline: Instant,
) -> Result<Vec<Bytes>, ChunkRepairError> {
    // If the decoded chunk fails its checksum, one shard may be wrong. Retry, each time leaving out a different one of
    // the shards that the first attempt used.
    let mut possibly_wrong_shards: Option<Vec<usize>> = None;
    let mut excluded_shard: Option<usize> = None;
    loop {
        let mut untried_sources = ranked_sources(store, stripe, shards_to_avoid);
        untried_sources.retain(|source| Some(source.shard_number) != excluded_shard);
        let bodies = ShardCollector::new(store, stripe, untried_sources, class, deadline).run().await?;
        let shards_left_to_exclude =
            possibly_wrong_shards.get_or_insert_with(|| bodies.iter().map(|body| body.shard_number).collect());
        metrics::counter!("bulkhead_chunk_reconstructions_total").increment(1);

        let decode_result = store.env.tasks.run_blocking_work(move || stripe.decode_parts(&bodies)).await;
        let error = match decode_result.map_err(|error| ChunkRepairError::SourceUnavailable(error.to_string()))? {
            Ok(chunk_parts) => return Ok(chunk_parts),
            Err(error) => error,
        };

        metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
        tracing::error!(chunk = %stripe.chunk_id, left_out = ?excluded_shard, %error, "a chunk could not be decoded from its shards");
        excluded_shard =
            Some(shards_left_to_exclude.pop().ok_or_else(|| ChunkRepairError::SourceUnavailable(error.to_string()))?);
    }
}

/// Decodes a chunk without using `excluded_shard`. Returns `None` if the other shards are too few or inconsistent.
pub(crate) async fn reconstruct_without(
    store: &ChunkStoreInner,
    stripe: Stripe,
    excluded_shard: usize,
    deadline: Instant,
) -> Option<Bytes> {
    let _memory_permit = store.reconstruction_cache.reserve_memory(stripe).await;
    let mut untried_sources = ranked_sources(store, stripe, &[]);
    untried_sources.retain(|source| source.shard_number != excluded_shard);
    let bodies = ShardCollector::new(store, stripe, untried_sources, IoClass::Foreground, deadline).run().await.ok()?;
    Some(concat_parts(&store.env.tasks.run_blocking_work(move || stripe.decode_parts(&bodies)).await.ok()?.ok()?))
}

/// Returns the nodes that may have each shard, in the order in which to try them. A local shard is preferred even if it
/// is a parity shard, because decoding is cheaper than fetching a data shard over the network.
fn ranked_sources(store: &ChunkStoreInner, stripe: Stripe, shards_to_avoid: &[usize]) -> VecDeque<ShardSource> {
    let Some(topology) = store.topology.load_full() else { return VecDeque::new() };
    let mut sources = Vec::new();
    for (number, assigned_member) in topology.shard_nodes(stripe.chunk_id, stripe.scheme).into_iter().enumerate() {
        for member in topology.members().filter(|member| member.az == assigned_member.az) {
            sources.push(ShardSource {
                shard_number: number,
                member: member.clone(),
                is_assigned: member.node == assigned_member.node,
            });
        }
    }

    let now = store.env.clock.now();
    let is_suspect = |member: &Member| store.circuit_breakers.is_suspect(member.node, now);
    // Avoid the AZ of any node that has stopped responding, because the whole AZ may be down.
    let unresponsive_members: Vec<_> = topology.members().filter(|member| is_suspect(member)).collect();
    sources.sort_by_cached_key(|ShardSource { shard_number: number, member, is_assigned }| {
        let is_in_az_of_unresponsive_node = unresponsive_members.iter().any(|suspect| suspect.az == member.az);
        (
            !*is_assigned,
            is_suspect(member),
            shards_to_avoid.contains(number),
            is_in_az_of_unresponsive_node,
            member.node != store.node,
        )
    });

    sources.into()
}

/// Reads a whole shard and checks it against its trailer.
pub(super) async fn read_shard_body(
    store: &ChunkStoreInner,
    stripe: Stripe,
    number: usize,
    member: &Member,
    class: IoClass,
    deadline: Instant,
) -> Result<ShardBody, ReplicaReadError> {
    let id = stripe.shard_id(number);
    let len = shard_len(stripe.scheme, stripe.chunk_len);
    let blocks = store.read_from(member, id, 0..len, class, deadline).await?;
    stripe.validate_shard(number, &blocks.payload).ok_or_else(|| {
        metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
        tracing::error!(chunk = %stripe.chunk_id, number, node = %member.node, "a shard does not match its trailer");
        ReplicaReadError::Protocol("a shard that does not match its trailer".to_owned())
    })
}

struct ShardCollector<'a> {
    store: &'a ChunkStoreInner,
    stripe: Stripe,
    class: IoClass,
    deadline: Instant,
    untried_sources: VecDeque<ShardSource>,
    running_reads: FuturesUnordered<BoxFuture<'a, (ShardSource, Result<ShardBody, ReplicaReadError>)>>,
    bodies: Vec<ShardBody>,
    /// The numbers of the shards that may exist: those that were read, those whose read failed without showing them to
    /// be missing or damaged, and those for which there is no node to ask.
    possibly_present_shards: BTreeSet<usize>,
    failures: Vec<String>,
}

impl<'a> ShardCollector<'a> {
    fn new(
        store: &'a ChunkStoreInner,
        stripe: Stripe,
        untried_sources: VecDeque<ShardSource>,
        class: IoClass,
        deadline: Instant,
    ) -> Self {
        let has_no_source = |number: &usize| untried_sources.iter().all(|source| source.shard_number != *number);
        let possibly_present_shards = (0..stripe.scheme.total_shards()).filter(has_no_source).collect();
        let (running_reads, bodies, failures) = Default::default();
        Self {
            store,
            stripe,
            class,
            deadline,
            untried_sources,
            running_reads,
            bodies,
            possibly_present_shards,
            failures,
        }
    }

    async fn run(mut self) -> Result<Vec<ShardBody>, ChunkRepairError> {
        let hedge_delay =
            if self.class == IoClass::Foreground { self.store.hedge_delay.get() } else { REBUILD_HEDGE_DELAY };
        loop {
            let usable_count = most_common_chunk_crc(&self.bodies).map_or(0, |(_, count)| count);
            if usable_count >= self.stripe.scheme.data_shards() {
                return Ok(self.bodies);
            }

            while usable_count + self.running_reads.len() < self.stripe.scheme.data_shards()
                && !self.untried_sources.is_empty()
            {
                self.start_next_read();
            }

            if self.running_reads.is_empty() {
                return Err(self.final_error(usable_count));
            }

            let can_hedge = self.is_next_source_assigned();
            tokio::select! {
                biased;
                Some((source, outcome)) = self.running_reads.next() => self.record_result(&source, outcome),
                () = sleep(hedge_delay), if can_hedge => {
                    // Request all remaining shards at once, because the next ones may be on the same slow node.
                    while self.is_next_source_assigned() {
                        self.start_next_read();
                    }
                }
            }
        }
    }

    fn is_next_source_assigned(&self) -> bool {
        self.untried_sources.front().is_some_and(|source| source.is_assigned)
    }

    fn start_next_read(&mut self) {
        let Some(source) = self.untried_sources.pop_front() else { return };
        let store = self.store;
        let stripe = self.stripe;
        let class = self.class;
        let deadline = self.deadline;
        let read = async move {
            let outcome = read_shard_body(store, stripe, source.shard_number, &source.member, class, deadline).await;
            (source, outcome)
        };
        self.running_reads.push(read.boxed());
    }

    fn record_result(&mut self, source: &ShardSource, outcome: Result<ShardBody, ReplicaReadError>) {
        let number = source.shard_number;
        let node = source.member.node;
        if !matches!(outcome, Err(ReplicaReadError::Missing | ReplicaReadError::Damaged(_))) {
            self.possibly_present_shards.insert(number);
        } else if source.is_assigned {
            self.store.report_missing(self.stripe.shard_id(number), node);
        }

        match outcome {
            Ok(body) => {
                self.untried_sources.retain(|other| other.shard_number != number);
                self.bodies.retain(|other| other.shard_number != number);
                self.bodies.push(body);
            }
            Err(ReplicaReadError::Missing) if !source.is_assigned => {}
            Err(error) => self.failures.push(format!("; shard {number} on node {node}: {error}")),
        }
    }

    fn final_error(&self, usable_count: usize) -> ChunkRepairError {
        let required_count = self.stripe.scheme.data_shards();
        let reason = format!("{usable_count} of {required_count} required shards were read{}", self.failures.concat());
        if self.possibly_present_shards.len() < required_count {
            ChunkRepairError::NoIntactCopy(reason)
        } else {
            ChunkRepairError::SourceUnavailable(reason)
        }
    }
}
