//! Round trips between two cells in one process. Each has a real index, chunk stores on simulated disks, and keys of its own.

mod batches;
mod discards;
mod objects;
mod pages;
mod raw_room;
mod series;
mod sharing;
mod sources;
mod spill;
mod tickets;
mod unsent;

use super::Moves;
use crate::testing::{BUCKET, blueprint, caller, chunk_stores, form, get, open_node};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_index::testing::{account, create_bucket, put_account};
use bulkhead_cell_ops::{body::Body, put_object};
use bulkhead_model::{Blueprint, Epoch};
use bulkhead_moves::{
    Order,
    call::{self, Blob, Call, Chunk, Exported, Failure, Proof, Receipt, Status, Terms},
};
use bulkhead_service::{Env, auth::Token, env::Rng};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

const FLEET_TOKEN: &str = "a-token-of-more-than-32-characters";
const FOLLOWER: &str = "copy";
const CHUNK_BYTES: u32 = 64 << 10;
/// An object of three chunks.
const LARGE: usize = 150_000;

struct Cell {
    moves: Moves,
    disks: Vec<FaultyDisk>,
    _dir: TempDir,
}

fn body(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    Rng::from_seed(seed).fill(&mut bytes);
    bytes.into()
}

impl Cell {
    async fn start(key: u8, fleet_token: &str) -> Self {
        Self::start_with(key, fleet_token, None).await
    }

    async fn start_with(key: u8, fleet_token: &str, inline_bytes: Option<u64>) -> Self {
        let mut blueprint = blueprint();
        blueprint.capacity.inline_bytes = inline_bytes;
        Self::start_from(key, fleet_token, blueprint).await
    }

    async fn start_from(key: u8, fleet_token: &str, mut blueprint: Blueprint) -> Self {
        let env = Env::system();
        let dir = TempDir::new().expect("a temporary directory");
        blueprint.sizes.chunk_bytes = CHUNK_BYTES;
        let capacity = blueprint.capacity.clone();
        // Node 3 is down, so that a chunk is on all running nodes once it is acknowledged.
        let disks = vec![FaultyDisk::new(1, 1 << 40), FaultyDisk::new(2, 1 << 40)];
        let chunks = chunk_stores(&disks, 1 << 20, 2 * CHUNK_BYTES, &env).await.swap_remove(0);
        let cell = open_node(dir.path(), blueprint, chunks, [key; 32], env).await.with_capacity(capacity);
        form(&cell).await;
        let moves = Moves::new(cell.with_key(&[key; 32]), &Token::new(fleet_token).expect("long enough"));
        Self { moves, disks, _dir: dir }
    }

    /// A cell that serves the account at epoch 1, with the objects `large` and `small`.
    async fn source() -> Self {
        Self::start(1, FLEET_TOKEN).await.serving().await
    }

    async fn serving(self) -> Self {
        self.moves.execute(put_account(1, 1)).await.expect("a new account");
        self.moves.execute(create_bucket(BUCKET, 1, 1)).await.expect("a new bucket");
        self.put("large", body(1, LARGE)).await;
        self.put("small", body(2, 100)).await;
        self
    }

    /// A source, and a target whose copy has begun and is empty.
    async fn pair() -> (Self, Self) {
        let source = Self::source().await;
        let target = Self::start(2, FLEET_TOKEN).await;
        target.begin_copy(&source).await;
        (source, target)
    }

    async fn call<A: DeserializeOwned>(&self, call: Call) -> Result<A, Failure> {
        call::decode(&Box::pin(self.moves.answer(account(1), call)).await).expect("the answer has the call's type")
    }

    async fn must<A: DeserializeOwned>(&self, call: Call) -> A {
        self.call(call).await.expect("the call succeeds")
    }

    async fn status(&self) -> Status {
        self.must(Call::Status).await
    }

    async fn order(&self, order: Order) -> Result<Status, Failure> {
        self.call(Call::Order(order, Terms { follower: FOLLOWER.into(), ..Terms::default() })).await
    }

    async fn begin_copy(&self, source: &Self) {
        self.order(Order::Prepare { began: Epoch(1), keeps: None }).await.expect("the cell has no copy");
        source.must::<()>(Call::Follow { follower: FOLLOWER.into() }).await;
    }

    /// The page that this cell's copy needs next.
    async fn next_page(&self, source: &Self) -> Option<Bytes> {
        let export = Call::Export { follower: FOLLOWER.into(), position: self.status().await.position };
        source.must::<Exported>(export).await.page
    }

    async fn import(&self, step: u64, page: Bytes) -> Result<Receipt, Failure> {
        self.call(Call::Import { began: Epoch(1), step, page }).await
    }

    /// Brings the chunks that a receipt asks for, and commits. Returns their number.
    async fn complete(&self, source: &Self, receipt: Receipt) -> usize {
        let Receipt::Needs { import, blobs } = receipt else { return 0 };
        let chunks = source.chunks(&blobs).await.expect("the source reads its chunks");
        for (blob, index, chunk) in chunks.clone() {
            self.must::<()>(Call::WriteChunk { import, blob, index, chunk }).await;
        }
        self.must::<Status>(Call::Commit { import }).await;
        chunks.len()
    }

    /// Each chunk with the number of its blob and its index.
    async fn chunks(&self, blobs: &[Blob]) -> Result<Vec<(u32, u32, Chunk)>, Failure> {
        let mut all = Vec::new();
        for (number, blob) in (0..).zip(blobs) {
            for (index, len) in blob.chunks() {
                all.push((number, index, self.call(Call::ReadChunk { blob: blob.id, index, len }).await?));
            }
        }
        Ok(all)
    }

    /// Imports pages until the copy has everything. Returns the number of chunks that were brought.
    async fn catch_up(&self, source: &Self) -> usize {
        let mut brought = 0;
        for _ in 0..100 {
            let Some(page) = self.next_page(source).await else { return brought };
            let receipt = self.import(self.status().await.step + 1, page).await.expect("the next page");
            brought += self.complete(source, receipt).await;
        }
        panic!("the copy does not catch up");
    }

    /// Does the rest of a move. The source keeps its copy.
    async fn take_over(&self, source: &Self) {
        source.order(Order::Fence { epoch: Epoch(1) }).await.expect("it serves");
        self.catch_up(source).await;
        assert_eq!(source.digests().await.difference(&self.digests().await), None);
        let served_from = self.activate(2).await.served_from;
        let terms = Terms { served_from, ..Terms::default() };
        source.must::<Status>(Call::Order(Order::Keep { epoch: Epoch(1) }, terms)).await;
    }

    async fn activate(&self, epoch: u64) -> Status {
        self.order(Order::Activate { began: Epoch(1), epoch: Epoch(epoch) }).await.expect("it has the copy")
    }

    async fn digests(&self) -> Proof {
        assert!(self.must::<bool>(Call::Sum).await, "one call completes the digest of a small bucket");
        self.must(Call::Prove).await
    }

    /// Returns the number of bytes read.
    async fn inspect(&self) -> Result<u64, Failure> {
        let mut from = None;
        let mut total = 0;
        loop {
            let (next, bytes): (Option<Bytes>, u64) = self.call(Call::Inspect { from }).await?;
            from = next;
            total = total + bytes;
            if from.is_none() {
                return Ok(total);
            }
        }
    }

    /// Damages the first chunk on every node.
    fn damage(&self) {
        for disk in &self.disks {
            disk.names().iter().for_each(|name| disk.flip(name, 8 * 40_000));
        }
    }

    async fn put(&self, key: &str, bytes: Bytes) {
        let request = put_object::Request::new(BUCKET.into(), key.into(), Body::from_bytes(bytes));
        put_object::run(&self.moves.cell, &caller(&self.moves.cell), request).await.expect("stored");
    }

    async fn has(&self, key: &str, expected: &[u8]) -> bool {
        get(&self.moves.cell, key).await.is_ok_and(|body| body == expected)
    }
}
