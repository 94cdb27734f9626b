//! The components of a node that API calls use, and the helpers with which a call submits a command and obtains a view
//! of the index.

use super::{
    AuthorizationContext, Caller, OpError, bucket::RESUBMITTED_REQUEST_ID_BIT,
    control_plane_client::ControlPlaneClient, encryption::Keyring, faults::FaultInjector, grantees::CanonicalIdCache,
    journal::Journals, md5_pool::Md5Pool, memory_budget::MemoryBudgets, queues::LongPollWaiters,
    request_counts::RecentRequestCounts, spool::Spool, streamed_uploads::StreamedUploads, upload_body::ChunkingPolicy,
    upload_initiator::InitiatorTagger,
};
use bulkhead_cell_admission::AdmissionGate;
use bulkhead_cell_chunks::{ChunkStore, bulk_turns::BulkTurns};
use bulkhead_cell_index::{
    access_key_uses::AccessKeyUseBuffer,
    cell_key::CellKey,
    command::{Command, CommandResponse, Rejection},
    day_length::DayLengthSource,
    index::{IndexHandle, RequestMetadata},
    keys::mixed_records,
    move_state::UNSERVED_EPOCH,
    record::UploadId,
    traffic::TrafficRecorder,
    view::IndexView,
};
use bulkhead_cell_limits::{CHUNK_TIMEOUT, COMMIT_TIMEOUT, SLOW_SLICES_PER_TURN, STEPS_PER_SKIPPED_DELETION};
use bulkhead_model::{
    AccountId, Epoch, RequestId,
    blueprint::{Capacity, NodeSizes},
    raw_space::RawSpaceBudget,
    settings::READ_LEASES,
};
use bulkhead_raft_store::count_skipped_deletions;
use bulkhead_service::{Env, settings::LiveSettings};
use std::sync::Arc;
use tokio::time::Instant;

/// The components of a node that API calls use. Cheap to clone.
#[derive(Clone)]
pub struct NodeContext {
    pub index: IndexHandle,
    pub chunks: ChunkStore,
    pub control_plane_client: ControlPlaneClient,
    pub keyring: Keyring,
    /// The cell's region.
    pub region: Arc<str>,
    /// The cell's capacity, which is used here to limit inline bodies and to show quotas to tenants. The index's state
    /// machine enforces the quotas.
    pub capacity: Capacity,
    /// The limits on raw disk usage in an erasure-coded cell. `None` in a cell that only replicates its chunks.
    pub raw_space_budget: Option<RawSpaceBudget>,
    /// Whether the cell is that of a standalone server.
    pub is_standalone: bool,
    pub env: Env,
    pub memory_budgets: MemoryBudgets,
    pub slow_download_turns: Arc<BulkTurns>,
    /// Holds the unfinished chunks of uploads for which there is no memory.
    pub spool: Spool,
    pub md5_pool: Md5Pool,
    /// Admission queue and concurrency limit.
    pub admission: AdmissionGate,
    /// Inline and chunk sizes of object bodies.
    pub chunking: ChunkingPolicy,
    /// Tracks whether the cell is being certified (load tested), and injects faults during the test. `None` on a node
    /// that cannot be certified.
    pub fault_injector: Option<FaultInjector>,
    /// The length of a day for lifecycle rules.
    pub day_length: DayLengthSource,
    pub settings: LiveSettings,
    /// Records which access keys were used.
    pub access_key_uses: AccessKeyUseBuffer,
    /// Counts the requests that were served.
    pub traffic: TrafficRecorder,
    pub recent_request_counts: RecentRequestCounts,
    /// The node's journals of requests, for auditing and access logs. `None` on a simulated node, which has no files.
    pub journals: Option<Arc<Journals>>,
    pub cell_key: CellKey,
    /// Computes the tag in an upload id that identifies the upload's initiator, using the cell key. It applies to
    /// multipart uploads that were started before the cell supported account moves. Newer uploads use the account's
    /// secret instead.
    pub legacy_initiator_tagger: InitiatorTagger,
    pub streamed_uploads: StreamedUploads,
    pub long_poll_waiters: LongPollWaiters,
    /// Maps the canonical ids in ACLs to accounts.
    pub canonical_id_cache: CanonicalIdCache,
}

impl NodeContext {
    pub fn new(
        index: IndexHandle,
        chunks: ChunkStore,
        control_plane_client: ControlPlaneClient,
        keyring: Keyring,
        env: Env,
        sizes: &NodeSizes,
    ) -> Self {
        let chunking =
            ChunkingPolicy { inline_bytes_max: Some(sizes.inline_bytes_max), chunk_bytes: sizes.chunk_bytes };
        let budgets = MemoryBudgets::new(sizes.body_budget_bytes);
        let admission = AdmissionGate::new(env.clock.clone(), true);
        Self {
            index,
            chunks,
            control_plane_client,
            keyring,
            region: "us-east-1".into(),
            capacity: Capacity::storage_only(0, 0, 0),
            raw_space_budget: None,
            is_standalone: false,
            md5_pool: if env.tasks.simulated_disk_delay().is_some() {
                Md5Pool::for_simulation()
            } else {
                Md5Pool::default()
            },
            spool: Spool::new(std::env::temp_dir(), env.clone()),
            env,
            memory_budgets: budgets,
            slow_download_turns: Arc::new(BulkTurns::new(SLOW_SLICES_PER_TURN)),
            admission,
            chunking,
            fault_injector: None,
            day_length: DayLengthSource::default(),
            settings: LiveSettings::default(),
            access_key_uses: AccessKeyUseBuffer::default(),
            traffic: TrafficRecorder::default(),
            recent_request_counts: RecentRequestCounts::default(),
            journals: None,
            cell_key: CellKey::new([0; 32]),
            legacy_initiator_tagger: InitiatorTagger::default(),
            streamed_uploads: StreamedUploads::default(),
            long_poll_waiters: LongPollWaiters::default(),
            canonical_id_cache: CanonicalIdCache::default(),
        }
    }

    pub fn with_region(self, region: &str) -> Self {
        Self { region: region.into(), ..self }
    }

    pub fn with_capacity(self, capacity: Capacity) -> Self {
        Self { capacity, ..self }
    }

    pub fn with_raw_space_budget(self, raw_space_budget: Option<RawSpaceBudget>) -> Self {
        Self { raw_space_budget, ..self }
    }

    pub fn with_spool(self, spool: Spool) -> Self {
        Self { spool, ..self }
    }

    pub fn with_standalone(self, is_standalone: bool) -> Self {
        Self { is_standalone, ..self }
    }

    /// Whether the caller's account creates and lists buckets as in MinIO. Every account of a standalone server does,
    /// and the server's root account continues to do so in other cells.
    pub(super) fn uses_minio_conventions(&self, caller: &Caller) -> Result<bool, OpError> {
        if self.is_standalone {
            return Ok(true);
        }

        // The local view is sufficient, because an account's email address never changes.
        let account = self.index.local_view().account(caller.account)?;
        Ok(account.is_some_and(|account| account.email == bulkhead_cell_limits::standalone::ROOT_ACCOUNT_EMAIL))
    }

    /// Whether the index has space for more inline bodies. Writes in progress are not counted, so they may take it over
    /// the limit.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn has_inline_capacity(&self) -> Result<bool, OpError> {
        let Some(limit) = self.capacity.inline_bytes else { return Ok(true) };
        Ok(self.index.local_view().inline_bytes()? < limit.min(self.chunks.inline_bytes_max().unwrap_or(u64::MAX)))
    }

    /// Replaces the admission control.
    pub fn with_admission(self, admission: AdmissionGate) -> Self {
        Self { admission, ..self }
    }

    /// Replaces the settings, and the length of a day that they specify.
    pub fn with_settings(self, settings: LiveSettings, day_length: DayLengthSource) -> Self {
        Self { settings, day_length, ..self }
    }

    /// Sets the cell's key, from which the secrets of accounts are derived.
    pub fn with_cell_key(self, cell_key: CellKey) -> Self {
        Self { legacy_initiator_tagger: InitiatorTagger::new(&cell_key.original_bytes()), cell_key, ..self }
    }

    /// Returns a new id for a multipart upload that `caller` initiates in a bucket of `owner`.
    pub(super) fn new_upload_id(
        &self,
        owner: AccountId,
        caller: &bulkhead_policy::Caller,
    ) -> Result<UploadId, OpError> {
        Ok(self.initiator_tagger_for(owner)?.add_tag(self.index.generate_upload_id(), caller))
    }

    /// Whether `caller` initiated an upload in a bucket of `owner`.
    pub(super) fn is_upload_initiator(
        &self,
        owner: AccountId,
        upload_id: UploadId,
        caller: &bulkhead_policy::Caller,
    ) -> Result<bool, OpError> {
        Ok(self.initiator_tagger_for(owner)?.is_initiated_by(upload_id, caller)
            || self.legacy_initiator_tagger.is_initiated_by(upload_id, caller))
    }

    fn initiator_tagger_for(&self, owner: AccountId) -> Result<InitiatorTagger, OpError> {
        Ok(InitiatorTagger::new(&self.cell_key.account_secret(self.index.local_view().reader(), owner)?))
    }

    /// Adds the fault injector, which also tracks the certification state.
    pub fn with_fault_injector(self, fault_injector: FaultInjector) -> Self {
        Self { fault_injector: Some(fault_injector), ..self }
    }

    /// Whether the cell is being certified. If so, only accounts reserved for certification may create buckets.
    pub(super) fn is_certifying(&self) -> bool {
        self.fault_injector.as_ref().is_some_and(FaultInjector::is_certifying)
    }

    /// The deadline of a commit that starts now, after the body has arrived.
    pub fn commit_deadline(&self) -> Instant {
        self.env.clock.now() + COMMIT_TIMEOUT
    }

    /// Returns a caller for work that the cell does as the root user of `account`.
    pub(crate) fn internal_caller(&self, account: AccountId) -> Caller {
        let request_id = RequestId(self.env.rng.u128());
        Caller::internal(account, AuthorizationContext::root(account), request_id, self.commit_deadline())
    }

    /// The deadline of a chunk write or read that starts now.
    pub fn chunk_deadline(&self) -> Instant {
        self.env.clock.now() + CHUNK_TIMEOUT
    }

    /// Submits a command under a request id and returns its result once that is durable.
    pub(super) async fn execute(
        &self,
        caller: &Caller,
        request_id: RequestId,
        command: Command,
        deadline: Instant,
    ) -> Result<CommandResponse, OpError> {
        let request_metadata =
            RequestMetadata { request_id: Some(request_id), routed_account_and_epoch: caller.routed_account_and_epoch };
        let command = super::bucket_import::wrap_command(caller, command);

        // Attach the details of the request for event notifications even if the bucket seems to have no notification
        // rules, since the node's local view of the rules may be stale.
        let request_details =
            if command.can_produce_events() { super::notifications::request_details_for_events(caller) } else { None };
        let rejection = match self
            .index
            .execute_with_request_details(request_metadata, request_details, command, deadline)
            .await?
        {
            Ok(response) => return Ok(response),
            Err(rejection) => rejection,
        };

        if let Rejection::UploadEpochClosed { blob } = &rejection {
            self.index.on_upload_epoch_closed(blob.epoch);
        }
        Err(rejection.into())
    }

    /// A linearizable view of the index. Fails with `AccountMoved` if the account's epoch is not the one that the
    /// router sent.
    pub(super) async fn linearizable_view(&self, caller: &Caller) -> Result<IndexView, OpError> {
        check_account_is_served(self.index.linearizable_view(caller.deadline).await?, caller)
    }

    /// Like [`Self::linearizable_view`], but the objects of other buckets may be outdated in the view. It needs no
    /// round trip if the node has a read lease on the bucket.
    pub(super) async fn view_of_bucket(&self, caller: &Caller, bucket: &str) -> Result<IndexView, OpError> {
        let uses_leases = self.settings.is_on(&READ_LEASES, None, None);
        if let Some(view) = uses_leases.then(|| self.index.leased_view(bucket)).flatten() {
            // Let the other requests that have arrived reach this point too. They are then answered together, which
            // takes less processor time than answering each in turn. Simulations do not count processor time.
            if self.env.tasks.simulated_disk_delay().is_none() {
                tokio::task::yield_now().await;
            }
            return check_account_is_served(view, caller);
        }
        self.linearizable_view(caller).await
    }

    /// Like [`Self::linearizable_view`], but takes the account and the epoch that the router sent with the request.
    ///
    /// # Errors
    /// Fails with `AccountMoved` if the account has another epoch in this cell, unless the request has already been
    /// executed here. Such a request must get its recorded outcome, because after `AccountMoved` the account's new cell
    /// would execute it again.
    pub async fn view_at_routed_epoch(
        &self,
        routed_epoch: (AccountId, Epoch),
        request_id: RequestId,
        deadline: Instant,
    ) -> Result<IndexView, OpError> {
        check_routed_epoch(self.index.linearizable_view(deadline).await?, routed_epoch, request_id)
    }
}

fn check_account_is_served(view: IndexView, caller: &Caller) -> Result<IndexView, OpError> {
    if let Some(routed_epoch) = caller.routed_account_and_epoch {
        return check_routed_epoch(view, routed_epoch, caller.request_id);
    }
    if view.is_fenced_or_copy(caller.account)? {
        Err(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH }.into())
    } else {
        Ok(view)
    }
}

fn check_routed_epoch(
    view: IndexView,
    (account, epoch): (AccountId, Epoch),
    request_id: RequestId,
) -> Result<IndexView, OpError> {
    let account_record = view.account(account)?;
    let current_epoch = account_record.as_ref().map_or(UNSERVED_EPOCH, |account_record| account_record.epoch);
    if current_epoch == epoch {
        return Ok(view);
    }

    match (mixed_records::outcome_by_request(request_id).get(view.reader())?, account_record) {
        (None, _) => Err(Rejection::AccountMoved { current_epoch }.into()),
        (Some(_), Some(_)) => Ok(view),
        (Some(_), None) => {
            Err(OpError::OutcomeUnknown("the account has left the cell since the request was executed".into()))
        }
    }
}

/// Returns the recorded outcome of the caller's request, if it was executed before. A retry must get that outcome, not
/// an error caused by the first attempt's effect. If the command was resubmitted because of a stale bucket id, the
/// outcome of the second submission is returned.
pub(super) fn recorded_outcome(
    view: &IndexView,
    caller: &Caller,
) -> Result<Option<Result<CommandResponse, Rejection>>, OpError> {
    let read_outcome_record = |request_id| mixed_records::outcome_by_request(request_id).get(view.reader());
    let first_outcome = read_outcome_record(caller.request_id)?.map(|record| record.outcome);
    let resubmitted_record = match &first_outcome {
        Some(Err(Rejection::NoSuchBucket)) => {
            read_outcome_record(RequestId(caller.request_id.0 ^ RESUBMITTED_REQUEST_ID_BIT))?
        }
        Some(_) | None => None,
    };
    Ok(resubmitted_record.map(|record| record.outcome).or(first_outcome))
}

/// Returns the error for a response whose type does not match the command that was submitted.
pub(super) fn unexpected_response_error(response: &CommandResponse) -> OpError {
    OpError::OutcomeUnknown(format!("unexpected result from the index: {response:?}"))
}

/// Like [`run_blocking`], and charges the caller for the deleted keys that the listing steps over.
pub(super) async fn run_listing<T: Send + 'static>(
    node: &NodeContext,
    caller: &Caller,
    list: impl FnOnce() -> Result<T, OpError> + Send + 'static,
) -> Result<T, OpError> {
    // Charge on the blocking thread, which finishes even if the client disconnects.
    let caller = caller.clone();
    let list_and_charge = move || {
        let (page, skipped_count) = count_skipped_deletions(list);
        caller.charge_steps(skipped_count * STEPS_PER_SKIPPED_DELETION);
        page
    };
    run_blocking(node, list_and_charge).await
}

/// Runs a possibly slow read of the index on the blocking pool.
pub(super) async fn run_blocking<T: Send + 'static>(
    node: &NodeContext,
    work: impl FnOnce() -> Result<T, OpError> + Send + 'static,
) -> Result<T, OpError> {
    match node.env.tasks.run_blocking_work(work).await {
        Ok(result) => result,
        Err(error) => Err(OpError::Internal(format!("the read of the index was aborted: {error}"))),
    }
}
