//! The stages of one run, and its choice of nodes.

use super::{Transferred, chunks};
use crate::{
    Link, Pace, Presence,
    batch::{Batch, ExportPages, ImportPages, ImportedPages, Stage, Staged},
    call::{Blob, Call, Chunk, Exported, Failure, Status},
    limits::{BATCH_PAGES_MAX, BATCHES_PER_RUN, CALL_TIME_TARGET, NODES_LOOK, RUN_TIME},
    response::CodedFailure,
};
use bulkhead_model::{Epoch, error_text::ErrorCode};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture, join},
    stream::FuturesOrdered,
};
use parking_lot::Mutex;
use std::{collections::VecDeque, convert::Infallible, time::Duration};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit},
    time::{Instant, sleep},
};

pub(super) struct Run<'r> {
    source: &'r Link,
    target: &'r Link,
    began: Epoch,
    pace: &'r Pace,
    state: Mutex<State>,
    /// Signals that the rest of the newest batch fits the window, so that the next batch is needed.
    needs_batch: Notify,
}

struct State {
    /// The copy after the last import.
    status: Status,
    /// The staged blobs of each batch that has not been imported.
    ahead: VecDeque<Vec<Blob>>,
    /// The number of pages for the next batch.
    pages_max: u32,
    sources: Nodes,
    targets: Nodes,
    is_busy: bool,
    must_give_way: bool,
    is_target_old: bool,
}

/// The nodes of a cell that respond. Never empty.
struct Nodes {
    links: Vec<Link>,
    turn: usize,
}

impl Nodes {
    fn choose(&mut self) -> Link {
        let node = self.links[self.turn % self.links.len()].fork();
        self.turn += 1;
        node
    }
}

/// A batch between its export and its import.
struct Pending {
    /// Each page with the position after it.
    pages: Vec<(Bytes, Bytes)>,
    end: Bytes,
    is_last: bool,
    /// The node that stages the chunks.
    staged: Option<(Link, Staged)>,
    export_time: Duration,
    _memory: Option<OwnedSemaphorePermit>,
}

type Exporting<'a> = BoxFuture<'a, Result<Option<Pending>, Failure>>;

impl<'r> Run<'r> {
    pub fn new((source, target): (&'r Link, &'r Link), began: Epoch, status: Status, pace: &'r Pace) -> Self {
        let state = State {
            status,
            ahead: VecDeque::new(),
            pages_max: 1,
            sources: Nodes { links: vec![source.fork()], turn: 0 },
            targets: Nodes { links: vec![target.fork()], turn: 0 },
            is_busy: false,
            must_give_way: false,
            is_target_old: false,
        };
        Self { source, target, began, pace, state: state.into(), needs_batch: Notify::new() }
    }

    pub async fn transfer(self, first: Exported) -> Result<Transferred, Failure> {
        let was_busy = self.state.lock().status.is_busy;
        let is_single = self.note_busy(first.is_busy || was_busy) || first.is_last;
        let has_caught_up = tokio::select! {
            biased;
            outcome = self.pipeline(first, is_single) => outcome?,
            never = self.watch_nodes(is_single) => match never {},
        };
        let State { status, is_busy, .. } = self.state.into_inner();
        let has_caught_up = has_caught_up && status.presence == Presence::Copy { began: self.began };
        Ok(Transferred { status, has_caught_up, is_busy })
    }

    /// Returns whether the copy has caught up. A failure is returned only after all earlier batches are imported.
    async fn pipeline(&self, first: Exported, is_single: bool) -> Result<bool, Failure> {
        let since = self.pace.clock.now();
        // Staging a single page would only add a round trip.
        let first = self.stage(Batch { pages: vec![first], has_blobs: !is_single });
        let mut exporting: Option<Exporting<'_>> = Some(first.map(|first| first.map(Some)).boxed());
        let mut sending = FuturesOrdered::new();
        let mut sent: VecDeque<Result<Pending, Failure>> = VecDeque::new();
        let mut importing: Option<BoxFuture<'_, Result<Option<bool>, Failure>>> = None;
        loop {
            if importing.is_none()
                && let Some(batch) = sent.pop_front()
            {
                importing = Some(self.import(batch?).boxed());
            }
            let has_room = sending.len() + sent.len() + usize::from(importing.is_some()) < BATCHES_PER_RUN;
            tokio::select! {
                biased;
                Some(outcome) = OptionFuture::from(importing.as_mut()) => match outcome? {
                    Some(has_caught_up) => return Ok(has_caught_up),
                    None => importing = None,
                },
                Some(batch) = sending.next() => sent.push_back(batch),
                Some(batch) = OptionFuture::from(exporting.as_mut()), if has_room => {
                    exporting = match &batch {
                        Ok(Some(batch)) if !batch.is_last => Some(self.export(batch.end.clone(), since).boxed()),
                        Ok(_) | Err(_) => None,
                    };
                    if let Some(batch) = batch.transpose() {
                        sending.push_back(self.send_chunks(batch).boxed());
                    }
                }
                else => return Ok(false),
            }
        }
    }

    /// Exports and stages the batch after `position`, or returns `None` to end the run.
    async fn export(&self, position: Bytes, run_began: Instant) -> Result<Option<Pending>, Failure> {
        let pace = self.pace;
        self.needs_batch.notified().await;
        let (stored, wanted) = {
            let state = self.state.lock();
            if state.must_give_way || self.elapsed(run_began) >= RUN_TIME {
                return Ok(None);
            }
            (state.status.position.clone(), state.pages_max)
        };
        let memory = pace.window.try_reserve_batch();
        let since = self.pace.clock.now();
        let pages_max = if memory.is_some() { wanted } else { 1 };
        let blob_bytes = pace.window.limit();
        let export = ExportPages { follower: self.target.follower(), position, stored, pages_max, blob_bytes };
        let batch: Batch = match self.source.call_if_known(&Call::ExportPages(export)).await {
            Ok(Some(batch)) => batch,
            // An older source would trim its feed up to the position that it exports from.
            Ok(None) => return Ok(None),
            // Only an export from the copy's own position can show that the copy is too far behind.
            Err(failure) => return Err(Failure::Transient(failure.to_string())),
        };
        self.note_busy(batch.pages.iter().any(|page| page.is_busy));
        let staged = self.stage(batch).await?;
        Ok(Some(Pending { export_time: self.elapsed(since), _memory: memory, ..staged }))
    }

    async fn stage(&self, Batch { pages, has_blobs }: Batch) -> Result<Pending, Failure> {
        let last =
            pages.last().ok_or_else(|| Failure::Transient("an export was empty".into()).of(&self.source.cell))?;
        let end = last.position.clone();
        let is_last = last.is_last || last.page.is_none();
        let pages: Vec<_> = pages.into_iter().filter_map(|one| Some((one.page?, one.position))).collect();
        self.pace.spend(pages.iter().map(|(page, _)| page.len() as u64).sum()).await;
        let mut staged = None;
        if has_blobs && !self.state.lock().is_target_old {
            let node = self.state.lock().targets.choose();
            let ahead = self.state.lock().ahead.iter().flatten().copied().collect();
            let stage = Call::Stage(Stage { began: self.began, pages: contents(&pages), ahead });
            match node.call_if_known::<Option<Staged>>(&stage).await? {
                None => self.state.lock().is_target_old = true,
                Some(answer) => staged = answer.map(|staged| (node, staged)),
            }
        }
        self.state.lock().ahead.push_back(staged.as_ref().map(|(_, staged)| staged.blobs.clone()).unwrap_or_default());
        Ok(Pending { pages, end, is_last, staged, export_time: Duration::ZERO, _memory: None })
    }

    async fn send_chunks(&self, batch: Result<Pending, Failure>) -> Result<Pending, Failure> {
        let batch = batch?;
        let mut signal = Some(&self.needs_batch);
        if let Some((node, Staged { import, blobs })) = &batch.staged {
            let mut unread: u64 = blobs.iter().map(|blob| blob.len).sum();
            let read = |blob: Blob, (index, len): (u32, u32)| {
                unread -= u64::from(len);
                if let Some(signal) = signal.take_if(|_| unread <= self.pace.window.limit() * 2) {
                    signal.notify_one();
                }
                self.read(blob, (index, len))
            };
            chunks::send((*import, blobs.clone()), (Some(&self.source.cell), node), self.pace, read).await?;
        }
        if let Some(signal) = signal {
            signal.notify_one();
        }
        Ok(batch)
    }

    fn read(&self, blob: Blob, chunk: (u32, u32)) -> impl Future<Output = Result<Chunk, Failure>> + use<> {
        let node = self.state.lock().sources.choose();
        async move { node.chunk(blob.id, chunk).await }
    }

    /// Returns whether the copy has caught up if the run ends with this batch, and otherwise `None`.
    async fn import(&self, batch: Pending) -> Result<Option<bool>, Failure> {
        let node = batch.staged.as_ref().map_or(self.target, |(node, _)| node);
        let staged = batch.staged.as_ref().map(|(_, staged)| staged.import);
        let since = self.pace.clock.now();
        let mut rest = &batch.pages[..];
        while !rest.is_empty() {
            let before = self.state.lock().status.clone();
            let ImportedPages { count, receipt } = self.offer(node, &before, contents(rest), staged).await?;
            let read = |blob, chunk| self.read(blob, chunk);
            let (count, status) = match chunks::relay(receipt, (Some(&self.source.cell), node), self.pace, read).await {
                Err(CodedFailure { code: ErrorCode::Overtaken, .. }) => (0, node.status().await?),
                status => (count, status?),
            };
            let expected = count.checked_sub(1).and_then(|last| rest.get(last)).map(|(_, position)| position);
            let is_own = expected == Some(&status.position) && status.step == before.step + count as u64;
            let has_caught_up = batch.is_last && status.position == batch.end;
            self.note_busy(status.is_busy);
            self.state.lock().status = status;
            // Another worker's pages may have newer rows than the remaining pages of this run.
            if !is_own {
                return Ok(Some(has_caught_up));
            }
            rest = &rest[count..];
        }
        let took = self.elapsed(since).max(batch.export_time).as_millis().max(1);
        let fitting = batch.pages.len() as u128 * CALL_TIME_TARGET.as_millis() / took;
        let mut state = self.state.lock();
        state.pages_max = u32::try_from(fitting).unwrap_or(u32::MAX).clamp(1, BATCH_PAGES_MAX);
        state.ahead.pop_front();
        Ok(batch.is_last.then_some(true))
    }

    /// Offers at least one page. A node of an older build takes only the first.
    async fn offer(
        &self,
        node: &Link,
        copy: &Status,
        pages: Vec<Bytes>,
        staged: Option<u64>,
    ) -> Result<ImportedPages, Failure> {
        let began = self.began;
        let step = copy.step;
        let page = pages[0].clone();
        if staged.is_some() || !self.state.lock().is_target_old {
            let import = ImportPages { began, step, position: copy.position.clone(), pages, staged };
            match node.call_if_known(&Call::ImportPages(import)).await? {
                None => self.state.lock().is_target_old = true,
                Some(imported) => return Ok(imported),
            }
        }
        Ok(ImportedPages { count: 1, receipt: node.call(&Call::Import { began, step: step + 1, page }).await? })
    }

    /// Finds the nodes that respond, and notices a busy cell even in the middle of a large object.
    async fn watch_nodes(&self, is_single: bool) -> Infallible {
        if is_single {
            sleep(NODES_LOOK).await;
        }
        loop {
            let ((sources, is_source_busy), (targets, is_target_busy)) =
                join(responding(self.source), responding(self.target)).await;
            if !sources.is_empty() && !targets.is_empty() {
                let state = &mut *self.state.lock();
                state.sources.links = sources;
                state.targets.links = targets;
                state.is_busy = false;
            }
            self.note_busy(is_source_busy || is_target_busy);
            sleep(NODES_LOOK).await;
        }
    }

    /// Returns whether the run must end early, so that its caller can pause.
    fn note_busy(&self, is_busy: bool) -> bool {
        let state = &mut *self.state.lock();
        state.is_busy |= is_busy;
        state.must_give_way = self.pace.window.note_busy(state.is_busy);
        state.must_give_way
    }

    fn elapsed(&self, since: Instant) -> Duration {
        self.pace.clock.now() - since
    }
}

/// The nodes of a cell that respond, and whether any of them is busy.
async fn responding(cell: &Link) -> (Vec<Link>, bool) {
    let answers = cell.call_all::<Status>(&Call::Status, NODES_LOOK).await;
    let nodes = (0..answers.len()).filter(|node| answers[*node].is_ok()).map(|node| cell.at(node));
    (nodes.collect(), answers.iter().flatten().any(|status| status.is_busy))
}

fn contents(pages: &[(Bytes, Bytes)]) -> Vec<Bytes> {
    pages.iter().map(|(page, _)| page.clone()).collect()
}
