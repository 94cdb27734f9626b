//! The parts of a node that the calls use, and how a call submits a command and takes a view of the index.

use super::{
    Caller, OpError, bucket::AGAIN, budget::Budgets, encryption::Keyring, faults::FaultInjector,
    grantees::CanonicalIds, initiator::Initiators, journal::Journals, md5_pool::Md5Pool, names::Names,
    outcomes::RequestOutcomes, queues::Waiters, streamed::StreamedUploads, upload_body::ChunkingPolicy,
};
use bulkhead_cell_admission::Admission;
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    day::Days,
    format::{FORMAT_OF_MOVES, V14},
    index::{IndexHandle, Origin},
    key_uses::KeyUses,
    keys::replays,
    record::UploadId,
    residence::NOT_SERVED,
    seal::CellKey,
    traffic::TrafficNotes,
    view::IndexView,
};
use bulkhead_cell_limits::{CHUNK_TIMEOUT, COMMIT_TIMEOUT};
use bulkhead_model::{
    AccountId, Epoch, RequestId,
    blueprint::{Capacity, Sizes},
    raw_space::RawBudget,
};
use bulkhead_service::{Env, settings::Live};
use std::sync::Arc;
use tokio::time::Instant;

/// The node as the calls see it. Cheap to clone.
#[derive(Clone)]
pub struct NodeContext {
    pub index: IndexHandle,
    pub chunks: ChunkStore,
    pub names: Names,
    pub keyring: Keyring,
    /// The cell's region.
    pub region: Arc<str>,
    /// For the limit of inline bodies, and for showing quotas to tenants. `apply` enforces the quotas.
    pub capacity: Capacity,
    /// `None` in a replicated cell.
    pub raw_budget: Option<RawBudget>,
    pub env: Env,
    pub budgets: Budgets,
    pub md5_pool: Md5Pool,
    /// Admission queue and concurrency limit.
    pub admission: Admission,
    /// Inline and chunk sizes of object bodies.
    pub cut: ChunkingPolicy,
    /// The cell's certification state; `None` on a node that cannot be certified.
    pub injector: Option<FaultInjector>,
    /// The length of a day for lifecycle rules.
    pub days: Days,
    pub settings: Live,
    /// Which access keys were used.
    pub key_uses: KeyUses,
    /// Which requests were served.
    pub traffic: TrafficNotes,
    pub outcomes: RequestOutcomes,
    /// `None` on a simulated node, which has no files.
    pub journals: Option<Arc<Journals>>,
    pub cell_key: CellKey,
    /// Recognises who began a multipart upload before accounts could move.
    pub initiators: Initiators,
    pub streamed: StreamedUploads,
    pub waiters: Waiters,
    /// Finds the accounts that ACLs name.
    pub canonical_ids: CanonicalIds,
}

impl NodeContext {
    pub fn new(
        index: IndexHandle,
        chunks: ChunkStore,
        names: Names,
        keyring: Keyring,
        env: Env,
        sizes: &Sizes,
    ) -> Self {
        let cut = ChunkingPolicy { inline_bytes_max: Some(sizes.inline_bytes_max), chunk_bytes: sizes.chunk_bytes };
        let budgets = Budgets::new(sizes.body_budget_bytes);
        let admission = Admission::new(env.clock.clone(), true);
        Self {
            index,
            chunks,
            names,
            keyring,
            region: "us-east-1".into(),
            capacity: Capacity::holding(0, 0, 0),
            raw_budget: None,
            md5_pool: if env.tasks.simulated().is_some() { Md5Pool::for_simulation() } else { Md5Pool::default() },
            env,
            budgets,
            admission,
            cut,
            injector: None,
            days: Days::default(),
            settings: Live::default(),
            key_uses: KeyUses::default(),
            traffic: TrafficNotes::default(),
            outcomes: RequestOutcomes::default(),
            journals: None,
            cell_key: CellKey::new([0; 32]),
            initiators: Initiators::default(),
            streamed: StreamedUploads::default(),
            waiters: Waiters::default(),
            canonical_ids: CanonicalIds::default(),
        }
    }

    pub fn in_region(self, region: &str) -> Self {
        Self { region: region.into(), ..self }
    }

    pub fn with_capacity(self, capacity: Capacity) -> Self {
        Self { capacity, ..self }
    }

    pub fn with_raw_budget(self, raw_budget: Option<RawBudget>) -> Self {
        Self { raw_budget, ..self }
    }

    /// Whether the index takes further bodies. Writes in progress are not counted, and may exceed the limit.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn has_inline_room(&self) -> Result<bool, OpError> {
        let Some(limit) = self.capacity.inline_bytes else { return Ok(true) };
        Ok(self.index.local().inline_bytes()? < limit)
    }

    /// Replaces the admission control.
    pub fn behind(self, admission: Admission) -> Self {
        Self { admission, ..self }
    }

    /// Replaces the settings, and the length of a day that they state.
    pub fn with_settings(self, settings: Live, days: Days) -> Self {
        Self { settings, days, ..self }
    }

    /// Sets the cell's key, from which the secrets of accounts are derived.
    pub fn with_key(self, cell_key: &[u8; 32]) -> Self {
        Self { cell_key: CellKey::new(*cell_key), initiators: Initiators::new(cell_key), ..self }
    }

    /// Whether all nodes of the cell know the secrets of accounts, as far as this node knows.
    pub(super) fn moves_accounts(&self) -> bool {
        self.index.replica().version() >= FORMAT_OF_MOVES
    }

    /// A new id for an upload that `caller` begins in a bucket of `owner`.
    pub(super) fn new_upload(&self, owner: AccountId, caller: &bulkhead_policy::Caller) -> Result<UploadId, OpError> {
        let initiators = if self.moves_accounts() { &self.initiators_of(owner)? } else { &self.initiators };
        Ok(initiators.mark(self.index.upload_id(), caller))
    }

    /// Whether `caller` began an upload in a bucket of `owner`.
    pub(super) fn began(
        &self,
        owner: AccountId,
        upload: UploadId,
        caller: &bulkhead_policy::Caller,
    ) -> Result<bool, OpError> {
        Ok(self.initiators_of(owner)?.is_by(upload, caller) || self.initiators.is_by(upload, caller))
    }

    fn initiators_of(&self, owner: AccountId) -> Result<Initiators, OpError> {
        Ok(Initiators::new(&self.cell_key.of_account(self.index.local().reader(), owner)?))
    }

    /// Adds the certification state.
    pub fn marked(self, injector: FaultInjector) -> Self {
        Self { injector: Some(injector), ..self }
    }

    /// Whether the cell is being certified. If so, only accounts reserved for certification may create buckets.
    pub(super) fn is_certifying(&self) -> bool {
        self.injector.as_ref().is_some_and(FaultInjector::is_certifying)
    }

    /// The deadline of a commit that starts now, after the body has arrived.
    pub fn commit_deadline(&self) -> Instant {
        self.env.clock.now() + COMMIT_TIMEOUT
    }

    /// The deadline of a chunk write or read that starts now.
    pub fn chunk_deadline(&self) -> Instant {
        self.env.clock.now() + CHUNK_TIMEOUT
    }

    /// Submits a command under a request id and returns its result once that is durable.
    pub(super) async fn execute(
        &self,
        caller: &Caller,
        request: RequestId,
        command: Command,
        deadline: Instant,
    ) -> Result<Done, OpError> {
        let origin = Origin { request: Some(request), routed: caller.routed };
        // Also for a bucket without notification rules, since the node's own view of them may be stale.
        let takes_cause = command.takes_cause() && self.index.replica().version() >= V14;
        let cause = if takes_cause { super::notifications::cause(caller) } else { None };
        let refusal = match self.index.execute_for(origin, cause, command, deadline).await? {
            Ok(done) => return Ok(done),
            Err(refusal) => refusal,
        };
        if let Refusal::EpochClosed { blob } = &refusal {
            self.index.epoch_closed(blob.epoch);
        }
        Err(refusal.into())
    }

    /// A linearizable view of the index. Fails with `Moved` if the account's epoch is not the one that the router sent.
    pub(super) async fn view(&self, caller: &Caller) -> Result<IndexView, OpError> {
        if let Some(route) = caller.routed {
            return self.view_as_routed(route, caller.request, caller.deadline).await;
        }
        let view = self.index.read(caller.deadline).await?;
        if view.is_withheld(caller.account)? { Err(Refusal::Moved { current: NOT_SERVED }.into()) } else { Ok(view) }
    }

    /// The same for a request that a router has sent to an account at an epoch.
    ///
    /// # Errors
    /// `Moved`, but never for a request that was executed here: it gets its recorded outcome, since the next cell would execute it again.
    pub async fn view_as_routed(
        &self,
        (account, epoch): (AccountId, Epoch),
        request: RequestId,
        deadline: Instant,
    ) -> Result<IndexView, OpError> {
        let view = self.index.read(deadline).await?;
        let record = view.account(account)?;
        let current = record.as_ref().map_or(NOT_SERVED, |record| record.epoch);
        if current == epoch {
            return Ok(view);
        }
        match (replays::by_request(request).get(view.reader())?, record) {
            (None, _) => Err(Refusal::Moved { current }.into()),
            (Some(_), Some(_)) => Ok(view),
            (Some(_), None) => {
                Err(OpError::Unknown("the account has left the cell since the request was executed".into()))
            }
        }
    }
}

/// The recorded outcome of this request id, if it was executed before. A retry must get that outcome, not an error caused by the first try's effect.
pub(super) fn replayed(view: &IndexView, caller: &Caller) -> Result<Option<Result<Done, Refusal>>, OpError> {
    let recorded = |request| replays::by_request(request).get(view.reader());
    let first = recorded(caller.request)?.map(|replay| replay.outcome);
    let again = match &first {
        Some(Err(Refusal::NoSuchBucket)) => recorded(RequestId(caller.request.0 ^ AGAIN))?,
        Some(_) | None => None,
    };
    Ok(again.map(|replay| replay.outcome).or(first))
}

/// The error for a command that returned another command's result.
pub(super) fn unexpected(done: &Done) -> OpError {
    OpError::Unknown(format!("unexpected result from the index: {done:?}"))
}

/// Runs a possibly slow read of the index on the blocking pool.
pub(super) async fn off_thread<T: Send + 'static>(
    cell: &NodeContext,
    work: impl FnOnce() -> Result<T, OpError> + Send + 'static,
) -> Result<T, OpError> {
    match cell.env.tasks.blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(OpError::Internal(format!("the read of the index was aborted: {error}"))),
    }
}
