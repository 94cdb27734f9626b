//! Reconstructs a whole chunk from any sufficient set of its shards.

use super::codec::{Piece, Stripe, join, majority, shard_len};
use crate::{ChunkRepairError, ReadError, pace::Class, replicate::Shared};
use bulkhead_cell_limits::REBUILD_HEDGE;
use bulkhead_model::api::cell::Member;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::collections::{BTreeSet, VecDeque};
use tokio::time::{Instant, sleep};

/// A node that may have a shard.
struct Source {
    number: usize,
    member: Member,
    /// False for the other nodes of the AZ, which may still have the shard after the cell's nodes have changed.
    is_placed: bool,
}

/// Reads enough shards, decodes them and verifies the result. The shards in `avoid` are read last.
///
/// # Errors
/// [`ChunkRepairError::NoSource`] only if too few shards exist for certain.
pub(crate) async fn reconstruct(
    shared: &Shared,
    stripe: Stripe,
    avoid: &[usize],
    class: Class,
    deadline: Instant,
) -> Result<Bytes, ChunkRepairError> {
    reconstruct_parts(shared, stripe, avoid, class, deadline).await.map(|parts| join(&parts))
}

/// Like [`reconstruct`], but does not copy the parts of the chunk into one buffer.
pub(super) async fn reconstruct_parts(
    shared: &Shared,
    stripe: Stripe,
    avoid: &[usize],
    class: Class,
    deadline: Instant,
) -> Result<Vec<Bytes>, ChunkRepairError> {
    // After a checksum mismatch, each shard of the first attempt is left out once.
    let mut doubted: Option<Vec<usize>> = None;
    let mut left_out: Option<usize> = None;
    loop {
        let mut waiting = sources(shared, stripe, avoid);
        waiting.retain(|source| Some(source.number) != left_out);
        let pieces = Search::new(shared, stripe, waiting, class, deadline).run().await?;
        let untried = doubted.get_or_insert_with(|| pieces.iter().map(|piece| piece.number).collect());
        metrics::counter!("bulkhead_chunk_reconstructions_total").increment(1);
        let decoded = shared.env.tasks.blocking(move || stripe.assemble(&pieces)).await;
        let error = match decoded.map_err(|error| ChunkRepairError::Unavailable(error.to_string()))? {
            Ok(chunk) => return Ok(chunk),
            Err(error) => error,
        };
        metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
        tracing::error!(chunk = %stripe.id, ?left_out, %error, "a chunk could not be decoded from its shards");
        left_out = Some(untried.pop().ok_or_else(|| ChunkRepairError::Unavailable(error.to_string()))?);
    }
}

/// Decodes a chunk without the shard `suspect`. Returns `None` if the others are too few or inconsistent.
pub(crate) async fn reconstruct_without(
    shared: &Shared,
    stripe: Stripe,
    suspect: usize,
    deadline: Instant,
) -> Option<Bytes> {
    let _memory = shared.reconstructions.admit(stripe).await;
    let mut waiting = sources(shared, stripe, &[]);
    waiting.retain(|source| source.number != suspect);
    let pieces = Search::new(shared, stripe, waiting, Class::Foreground, deadline).run().await.ok()?;
    Some(join(&shared.env.tasks.blocking(move || stripe.assemble(&pieces)).await.ok()?.ok()?))
}

/// The sources, the best first. Decoding a local shard is cheaper than fetching a data shard.
fn sources(shared: &Shared, stripe: Stripe, avoid: &[usize]) -> VecDeque<Source> {
    let Some(topology) = shared.topology.load_full() else { return VecDeque::new() };
    let mut sources = Vec::new();
    for (number, placed) in topology.shard_holders(stripe.id, stripe.scheme).into_iter().enumerate() {
        for member in topology.members().filter(|member| member.az == placed.az) {
            sources.push(Source { number, member: member.clone(), is_placed: member.node == placed.node });
        }
    }
    let now = shared.env.clock.now();
    let is_suspect = |member: &Member| shared.breakers.is_suspect(member.node, now);
    // A node that has stopped answering may be the first sign that its whole AZ has.
    let suspects: Vec<_> = topology.members().filter(|member| is_suspect(member)).collect();
    sources.sort_by_cached_key(|Source { number, member, is_placed }| {
        let is_near_suspect = suspects.iter().any(|suspect| suspect.az == member.az);
        (!*is_placed, is_suspect(member), avoid.contains(number), is_near_suspect, member.node != shared.node)
    });
    sources.into()
}

/// Reads a whole shard and checks it against its trailer.
pub(super) async fn read_piece(
    shared: &Shared,
    stripe: Stripe,
    number: usize,
    member: &Member,
    class: Class,
    deadline: Instant,
) -> Result<Piece, ReadError> {
    let id = stripe.shard(number);
    let len = shard_len(stripe.scheme, stripe.len);
    let blocks = shared.read_from(member, id, 0..len, class, deadline).await?;
    stripe.open(number, &blocks.payload).ok_or_else(|| {
        metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
        tracing::error!(chunk = %stripe.id, number, node = %member.node, "a shard does not match its trailer");
        ReadError::Protocol("a shard that does not match its trailer".to_owned())
    })
}

struct Search<'a> {
    shared: &'a Shared,
    stripe: Stripe,
    class: Class,
    deadline: Instant,
    waiting: VecDeque<Source>,
    running: FuturesUnordered<BoxFuture<'a, (Source, Result<Piece, ReadError>)>>,
    pieces: Vec<Piece>,
    /// Shards that were read, or whose state is unknown.
    possible: BTreeSet<usize>,
    failures: Vec<String>,
}

impl<'a> Search<'a> {
    fn new(shared: &'a Shared, stripe: Stripe, waiting: VecDeque<Source>, class: Class, deadline: Instant) -> Self {
        let is_never_asked = |number: &usize| waiting.iter().all(|source| source.number != *number);
        let possible = (0..stripe.scheme.total()).filter(is_never_asked).collect();
        let (running, pieces, failures) = Default::default();
        Self { shared, stripe, class, deadline, waiting, running, pieces, possible, failures }
    }

    async fn run(mut self) -> Result<Vec<Piece>, ChunkRepairError> {
        let hedge = if self.class == Class::Foreground { self.shared.hedge_delay.get() } else { REBUILD_HEDGE };
        loop {
            let usable = majority(&self.pieces).map_or(0, |(_, count)| count);
            if usable >= self.stripe.scheme.data() {
                return Ok(self.pieces);
            }
            while usable + self.running.len() < self.stripe.scheme.data() && !self.waiting.is_empty() {
                self.ask_next();
            }
            if self.running.is_empty() {
                return Err(self.verdict(usable));
            }
            let can_hedge = self.is_next_placed();
            tokio::select! {
                biased;
                Some((source, outcome)) = self.running.next() => self.record(&source, outcome),
                () = sleep(hedge), if can_hedge => {
                    // All at once, because the next shards may be on the same slow node.
                    while self.is_next_placed() {
                        self.ask_next();
                    }
                }
            }
        }
    }

    fn is_next_placed(&self) -> bool {
        self.waiting.front().is_some_and(|source| source.is_placed)
    }

    fn ask_next(&mut self) {
        let Some(source) = self.waiting.pop_front() else { return };
        let shared = self.shared;
        let stripe = self.stripe;
        let class = self.class;
        let deadline = self.deadline;
        let read = async move {
            let outcome = read_piece(shared, stripe, source.number, &source.member, class, deadline).await;
            (source, outcome)
        };
        self.running.push(read.boxed());
    }

    fn record(&mut self, source: &Source, outcome: Result<Piece, ReadError>) {
        let number = source.number;
        let node = source.member.node;
        if !matches!(outcome, Err(ReadError::Missing | ReadError::Damaged(_))) {
            self.possible.insert(number);
        } else if source.is_placed {
            self.shared.lacks(self.stripe.shard(number), node);
        }
        match outcome {
            Ok(piece) => {
                self.waiting.retain(|other| other.number != number);
                self.pieces.retain(|other| other.number != number);
                self.pieces.push(piece);
            }
            Err(ReadError::Missing) if !source.is_placed => {}
            Err(error) => self.failures.push(format!("; shard {number} on node {node}: {error}")),
        }
    }

    fn verdict(&self, usable: usize) -> ChunkRepairError {
        let needed = self.stripe.scheme.data();
        let why = format!("{usable} of {needed} required shards were read{}", self.failures.concat());
        if self.possible.len() < needed { ChunkRepairError::NoSource(why) } else { ChunkRepairError::Unavailable(why) }
    }
}
