//! Stand-ins for a source and a target of three nodes each, both 100 ms from the worker. A page and a position are just numbers.

use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{
    Link, Pace, Presence,
    batch::{Batch, ImportedPages, Staged},
    call::{self, Blob, Call, Chunk, Exported, Failure, Receipt, Status},
    response::{self, CodedFailure},
    transfer::{self, Transferred},
};
use bulkhead_service::{
    client::{Body, Client, ClientError, Transport, full, whole},
    env::Clock,
};
use bytes::Bytes;
use futures::future::{BoxFuture, pending};
use http::{Request, Response};
use parking_lot::Mutex;
use serde::Serialize;
use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until};

pub const SOURCE: [u16; 3] = [1, 2, 3];
pub const TARGET: [u16; 3] = [4, 5, 6];

#[derive(Default)]
pub struct State {
    pub pages: u64,
    /// Chunks of 1 MiB per page.
    pub chunks: u64,
    /// How long a chunk occupies the link.
    pub chunk_time: Duration,
    pub link_free: Option<Instant>,
    pub is_busy: bool,
    pub old_nodes: Vec<u16>,
    pub hung_nodes: Vec<u16>,
    pub step: u64,
    pub written: u64,
    /// The nodes that have read or written a chunk.
    pub used_nodes: BTreeSet<u16>,
}

#[derive(Clone)]
pub struct Cells(pub Arc<Mutex<State>>);

fn number(bytes: &[u8]) -> u64 {
    call::decode(bytes).expect("a number")
}

fn ok(answer: impl Serialize) -> Bytes {
    call::encode(&Ok::<_, Failure>(answer))
}

impl State {
    pub fn status(&self) -> Status {
        Status {
            presence: Presence::Copy { began: Epoch(1) },
            step: self.step,
            position: call::encode(&self.step),
            read_to: None,
            feed_end: 0,
            served_from: 0,
            objects: 0,
            bytes: 0,
            is_busy: self.is_busy,
        }
    }

    fn export(&self, from: u64, stored: u64) -> Exported {
        assert!(stored <= self.step, "the source would trim changes that the copy lacks");
        let position = call::encode(&self.pages.min(from + 1));
        let page = (from < self.pages).then(|| position.clone());
        Exported { page, position, is_last: from + 1 >= self.pages, is_busy: self.is_busy }
    }

    fn blobs(&self, pages: usize) -> Vec<Blob> {
        vec![Blob { id: 0, len: self.chunks << 20, chunk_bytes: 1 << 20 }; pages]
    }

    fn import(&mut self, pages: &[Bytes], is_staged: bool) -> ImportedPages {
        if self.chunks > 0 && !is_staged {
            return ImportedPages {
                count: 1,
                receipt: Receipt::Needs { import: number(&pages[0]), blobs: self.blobs(1) },
            };
        }
        pages.iter().for_each(|page| self.commit(number(page)));
        ImportedPages { count: pages.len(), receipt: Receipt::Imported(self.status()) }
    }

    fn commit(&mut self, page: u64) {
        self.step += 1;
        assert!(page == self.step && self.written >= page * self.chunks, "page {page} at step {}", self.step);
    }

    fn answer(&mut self, node: u16, call: Call) -> Bytes {
        match call {
            Call::ExportPages(_) | Call::Stage(_) | Call::ImportPages(_) if self.old_nodes.contains(&node) => {
                response::encode::<()>(Err(CodedFailure::unknown_call()))
            }
            Call::Status => ok(self.status()),
            Call::Export { position, .. } => ok(self.export(number(&position), number(&position))),
            Call::ExportPages(wanted) => {
                let count = wanted.blob_bytes.div_ceil((self.chunks << 20).max(1)).min(wanted.pages_max.into());
                let from = number(&wanted.position);
                let stored = number(&wanted.stored);
                let pages = (from..self.pages.min(from + count)).map(|from| self.export(from, stored)).collect();
                ok(Batch { pages, has_blobs: self.chunks > 0 })
            }
            Call::Stage(stage) => {
                ok((self.chunks > 0).then(|| Staged { import: 0, blobs: self.blobs(stage.pages.len()) }))
            }
            Call::ImportPages(sent) if sent.step == self.step => ok(self.import(&sent.pages, sent.staged.is_some())),
            Call::ImportPages(_) => ok(ImportedPages { count: 0, receipt: Receipt::Imported(self.status()) }),
            Call::Import { page, .. } => ok(self.import(&[page], false).receipt),
            Call::Commit { import } => {
                self.commit(import);
                ok(self.status())
            }
            Call::ReadChunk { .. } => {
                self.used_nodes.insert(node);
                ok(Chunk::new("chunk".into()))
            }
            Call::WriteChunk { .. } => {
                self.used_nodes.insert(node);
                self.written += 1;
                ok(())
            }
            call => panic!("unexpected {call:?}"),
        }
    }
}

impl Transport for Cells {
    fn carry(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let state = Arc::clone(&self.0);
        let node = request.uri().port_u16().expect("a port");
        Box::pin(async move {
            let call: Call = call::decode(&whole(request.into_body(), usize::MAX).await?).expect("a call");
            if let Call::WriteChunk { .. } = call {
                let free = {
                    let mut state = state.lock();
                    let now = Clock::system().now();
                    let free = state.link_free.map_or(now, |free| free.max(now)) + state.chunk_time;
                    *state.link_free.insert(free)
                };
                sleep_until(free).await;
            }
            sleep(Duration::from_millis(100)).await;
            if state.lock().hung_nodes.contains(&node) {
                pending::<()>().await;
            }
            let answer = state.lock().answer(node, call);
            Ok(Response::new(full(answer)))
        })
    }
}

impl Cells {
    pub fn new(pages: u64, chunks: u64) -> Self {
        Self(Arc::new(State { pages, chunks, ..State::default() }.into()))
    }

    fn link(&self, cell: &str, nodes: [u16; 3]) -> Link {
        let nodes = nodes.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        // The calls of this account begin with the first node.
        let account: AccountId = "123456789000".parse().expect("an account");
        Link::new(cell.parse().expect("a cell"), account, Client::over(Arc::new(self.clone()), None), &nodes)
    }

    pub async fn run(
        &self,
        (source, target): (&str, &str),
        status: Status,
        pace: &Pace,
    ) -> Result<Transferred, Failure> {
        transfer::page((&self.link(source, SOURCE), &self.link(target, TARGET)), Epoch(1), status, pace).await
    }

    /// Copies everything without a failure. Returns the milliseconds that it took.
    pub async fn copy(&self, names: (&str, &str), pace: Pace) -> u128 {
        let since = pace.clock.now();
        let mut status = self.0.lock().status();
        loop {
            let moved = self.run(names, status, &pace).await.expect("no call fails");
            if moved.has_caught_up {
                assert_eq!(moved.status.step, self.0.lock().pages);
                return (pace.clock.now() - since).as_millis();
            }
            status = moved.status;
        }
    }

    /// The MiB that are written during the next `seconds`.
    pub async fn written_in(&self, seconds: u64) -> u64 {
        let before = self.0.lock().written;
        sleep(Duration::from_secs(seconds)).await;
        self.0.lock().written - before
    }
}
