//! Fake source and target cells of three nodes each. Every call from the transfer worker takes 100 ms. Nodes are
//! identified by their ports. Pages (batches of index rows) and positions (the progress of the copy) are encoded as
//! plain numbers.

use bulkhead_model::{AccountId, Epoch};
use bulkhead_service::{
    client::{Body, Client, ClientError, Transport, collect_body, full_body},
    env::Clock,
};
use bulkhead_transfer::{
    AccountPresence, CellClient, Throttle,
    call::{self, AccountStatus, Blob, Call, Chunk, ExportedPage, ImportReceipt, TransferFailure},
    page_batch::{ImportedPages, PageBatch, StagedBlobs},
    transfer::{self, CopyPagesOutcome},
};
use bytes::Bytes;
use futures::future::{BoxFuture, pending};
use http::{Request, Response};
use parking_lot::Mutex;
use serde::Serialize;
use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until};

pub const SOURCE_PORTS: [u16; 3] = [1, 2, 3];
pub const TARGET_PORTS: [u16; 3] = [4, 5, 6];

#[derive(Default)]
pub struct State {
    pub page_count: u64,
    /// The number of 1 MiB chunks in each page.
    pub chunks_per_page: u64,
    /// How long a chunk occupies the network link.
    pub link_time_per_chunk: Duration,
    pub link_free_at: Option<Instant>,
    pub is_busy_with_tenants: bool,
    pub hung_nodes: Vec<u16>,
    pub import_step: u64,
    pub written_chunks: u64,
    /// The nodes that have read or written a chunk.
    pub used_nodes: BTreeSet<u16>,
}

#[derive(Clone)]
pub struct FakeCells(pub Arc<Mutex<State>>);

fn decode_number(bytes: &[u8]) -> u64 {
    call::decode(bytes).expect("a number")
}

fn ok_response(response: impl Serialize) -> Bytes {
    call::encode(&Ok::<_, TransferFailure>(response))
}

impl State {
    pub fn status(&self) -> AccountStatus {
        AccountStatus {
            presence: AccountPresence::Copy { start_epoch: Epoch(1) },
            import_step: self.import_step,
            position: call::encode(&self.import_step),
            next_feed_entry: None,
            feed_end: 0,
            first_feed_entry_as_owner: 0,
            objects: 0,
            bytes: 0,
            is_busy: self.is_busy_with_tenants,
        }
    }

    fn export(&self, from: u64, committed: u64) -> ExportedPage {
        assert!(committed <= self.import_step, "the source would trim changes that the copy lacks");
        let position = call::encode(&self.page_count.min(from + 1));
        let page = (from < self.page_count).then(|| position.clone());
        ExportedPage { page, position, is_last: from + 1 >= self.page_count, is_busy: self.is_busy_with_tenants }
    }

    fn blobs(&self, page_count: usize) -> Vec<Blob> {
        vec![Blob { id: 0, len: self.chunks_per_page << 20, chunk_bytes: 1 << 20 }; page_count]
    }

    fn import(&mut self, pages: &[Bytes], is_staged: bool) -> ImportedPages {
        if self.chunks_per_page > 0 && !is_staged {
            return ImportedPages {
                count: 1,
                receipt: ImportReceipt::NeedsChunks { import_id: decode_number(&pages[0]), blobs: self.blobs(1) },
            };
        }
        pages.iter().for_each(|page| self.commit(decode_number(page)));
        ImportedPages { count: pages.len(), receipt: ImportReceipt::Imported(self.status()) }
    }

    fn commit(&mut self, page: u64) {
        self.import_step += 1;
        assert!(
            page == self.import_step && self.written_chunks >= page * self.chunks_per_page,
            "page {page} at step {}",
            self.import_step
        );
    }

    fn handle(&mut self, node: u16, call: Call) -> Bytes {
        match call {
            Call::Status => ok_response(self.status()),
            Call::ExportPages(request) => {
                let count =
                    request.blob_bytes_max.div_ceil((self.chunks_per_page << 20).max(1)).min(request.pages_max.into());
                let from = decode_number(&request.position);
                let committed = decode_number(&request.committed_position);
                let pages = (from..self.page_count.min(from + count).max(from + 1))
                    .map(|from| self.export(from, committed))
                    .collect();
                ok_response(PageBatch { pages, has_blobs: self.chunks_per_page > 0 })
            }
            Call::StageBlobs(stage) => ok_response(
                (self.chunks_per_page > 0).then(|| StagedBlobs { import_id: 0, blobs: self.blobs(stage.pages.len()) }),
            ),
            Call::ImportPages(request) if request.expected_import_step == self.import_step => {
                ok_response(self.import(&request.pages, request.staged_import_id.is_some()))
            }
            Call::ImportPages(_) => {
                ok_response(ImportedPages { count: 0, receipt: ImportReceipt::Imported(self.status()) })
            }
            Call::CommitImport { import_id } => {
                self.commit(import_id);
                ok_response(self.status())
            }
            Call::ReadChunk { .. } => {
                self.used_nodes.insert(node);
                ok_response(Chunk::new("chunk".into()))
            }
            Call::WriteChunk { .. } => {
                self.used_nodes.insert(node);
                self.written_chunks += 1;
                ok_response(())
            }
            call => panic!("unexpected {call:?}"),
        }
    }
}

impl Transport for FakeCells {
    fn send(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let state = Arc::clone(&self.0);
        let node = request.uri().port_u16().expect("a port");
        Box::pin(async move {
            let call: Call = call::decode(&collect_body(request.into_body(), usize::MAX).await?).expect("a call");
            if let Call::WriteChunk { .. } = call {
                let free_at = {
                    let mut state = state.lock();
                    let now = Clock::system().now();
                    let free_at =
                        state.link_free_at.map_or(now, |free_at| free_at.max(now)) + state.link_time_per_chunk;
                    *state.link_free_at.insert(free_at)
                };
                sleep_until(free_at).await;
            }

            sleep(Duration::from_millis(100)).await;
            if state.lock().hung_nodes.contains(&node) {
                pending::<()>().await;
            }

            let response = state.lock().handle(node, call);
            Ok(Response::new(full_body(response)))
        })
    }
}

impl FakeCells {
    pub fn new(page_count: u64, chunks_per_page: u64) -> Self {
        Self(Arc::new(State { page_count, chunks_per_page, ..State::default() }.into()))
    }

    fn client(&self, cell: &str, nodes: [u16; 3]) -> CellClient {
        let nodes = nodes.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        // This account id makes the client start with the first node.
        let account: AccountId = "123456789000".parse().expect("an account");
        CellClient::new(
            cell.parse().expect("a cell"),
            account,
            Client::with_transport(Arc::new(self.clone()), None),
            &nodes,
        )
    }

    pub async fn copy_one_pass(
        &self,
        (source, target): (&str, &str),
        status: AccountStatus,
        throttle: &Throttle,
    ) -> Result<CopyPagesOutcome, TransferFailure> {
        transfer::copy_pages(
            (&self.client(source, SOURCE_PORTS), &self.client(target, TARGET_PORTS)),
            Epoch(1),
            status,
            throttle,
        )
        .await
    }

    /// Copies all pages, expecting no failure. Returns the elapsed milliseconds.
    pub async fn copy_all_pages(&self, cell_names: (&str, &str), throttle: Throttle) -> u128 {
        let started_at = throttle.clock.now();
        let mut status = self.0.lock().status();
        loop {
            let outcome = self.copy_one_pass(cell_names, status, &throttle).await.expect("no call fails");
            if outcome.has_caught_up {
                assert_eq!(outcome.status.import_step, self.0.lock().page_count);
                return (throttle.clock.now() - started_at).as_millis();
            }
            status = outcome.status;
        }
    }

    /// Sleeps for `seconds`, and returns the MiB that were written meanwhile.
    pub async fn sleep_and_measure_mib(&self, seconds: u64) -> u64 {
        let before = self.0.lock().written_chunks;
        sleep(Duration::from_secs(seconds)).await;
        self.0.lock().written_chunks - before
    }
}
