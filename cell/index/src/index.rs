//! A node's handle to the index, which submits commands, reads views and allocates blob ids. It is cheap to clone.
//!
//! The handle only adds a timestamp to each command. All decisions are made when the command is applied. Its errors
//! indicate whether a command may have been executed.

use super::{
    command::{Command, CommandEnvelope, CommandResponse, Outcome},
    format,
    notification::RequestDetails,
    record::{UploadEpoch, UploadId},
    upload_epochs::{BlobLease, OpenEpochRequest, UploadEpochs},
    view::IndexView,
};
use crate::{
    floor_hold::{self, Verdict},
    keys,
    ownership_gate::OwnershipGate,
    raw_usage::UnfreedGarbage,
    read_scope,
    running_reads::RunningReads,
    upgrade,
};
use bulkhead_model::{AccountId, Epoch, NodeId, RequestId, Timestamp, clock::ClockJump, raw_space::RawSpaceUsage};
use bulkhead_raft_store::{ProposeError, ReadError, Replica, SharedState, StoreError, View};
use bulkhead_service::Env;
use bytes::Bytes;
use std::sync::Arc;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout_at},
};

/// Why a command has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The command was not executed and never will be. It may be submitted again, on this or another node.
    #[error("not executed: {0}")]
    NotExecuted(String),
    /// The command may have been executed, or may still be executed later.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(String),
    #[error("the command is {bytes} bytes, which exceeds the log entry limit of {max} bytes")]
    TooLarge { bytes: usize, max: usize },
}

impl From<ProposeError> for SubmitError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotExecuted(reason) => Self::NotExecuted(reason),
            ProposeError::OutcomeUnknown(reason) => Self::OutcomeUnknown(reason),
            ProposeError::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
        }
    }
}

fn not_executed(reason: impl ToString) -> SubmitError {
    SubmitError::NotExecuted(reason.to_string())
}

/// Fields of a client's request that its command carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestMetadata {
    /// The request's id. A retried request returns the recorded outcome.
    pub request_id: Option<RequestId>,
    /// The account's epoch as the router knows it.
    pub routed_account_and_epoch: Option<(AccountId, Epoch)>,
}

/// A node's handle to the index.
#[derive(Clone)]
pub struct IndexHandle {
    replica: Replica,
    env: Env,
    node: NodeId,
    upload_epochs: Arc<UploadEpochs>,
    running_reads: Arc<RunningReads>,
    unfreed_garbage: Arc<parking_lot::Mutex<UnfreedGarbage>>,
    ownership_gate: OwnershipGate,
    /// The last state of a node that was expelled from its Raft group. If set, all reads return this state.
    expelled_state: Option<SharedState>,
    /// Held from the [check](floor_hold::check) of a command until it is applied, so that no lock changes in between.
    floor_hold_turn: Arc<Mutex<()>>,
}

impl IndexHandle {
    /// Creates a handle for `node` that uses the node's replica.
    pub fn new(replica: Replica, env: Env, node: NodeId) -> Self {
        let upload_epochs = Arc::new(UploadEpochs::new(&env.rng));
        Self {
            replica,
            env,
            node,
            upload_epochs,
            running_reads: Arc::default(),
            unfreed_garbage: Arc::default(),
            ownership_gate: OwnershipGate::default(),
            expelled_state: None,
            floor_hold_turn: Arc::default(),
        }
    }

    #[must_use]
    pub fn with_ownership_gate(self, ownership_gate: OwnershipGate) -> Self {
        Self { ownership_gate, ..self }
    }

    /// Returns a handle that reads [the last state](Replica::state_with_whole_log_applied) of this node, which was
    /// expelled from its Raft group. Code that serves tenants or deletes data must not use this handle.
    ///
    /// # Errors
    /// Fails if this node is not expelled, or cannot read its index.
    pub async fn with_expelled_state(&self) -> Result<Self, ReadError> {
        Ok(Self { expelled_state: Some(self.replica.state_with_whole_log_applied().await?), ..self.clone() })
    }

    pub fn ownership_gate(&self) -> &OwnershipGate {
        &self.ownership_gate
    }

    /// Adds a timestamp to `command` and submits it. Until this node has agreed on the time with its peers, the
    /// timestamp is 0. The command is then applied at the index's current time.
    ///
    /// # Errors
    /// Fails in the same cases as [`IndexHandle::submit`].
    pub async fn execute(
        &self,
        metadata: RequestMetadata,
        command: Command,
        deadline: Instant,
    ) -> Result<Outcome, SubmitError> {
        self.execute_with_request_details(metadata, None, command, deadline).await
    }

    /// Like [`IndexHandle::execute`], but adds the details of the client's request for the command's event
    /// notifications.
    ///
    /// # Errors
    /// Fails in the same cases as [`IndexHandle::submit`].
    pub async fn execute_with_request_details(
        &self,
        metadata: RequestMetadata,
        request_details: Option<RequestDetails>,
        command: Command,
        deadline: Instant,
    ) -> Result<Outcome, SubmitError> {
        let RequestMetadata { request_id, routed_account_and_epoch } = metadata;
        let proposed_at = self.command_timestamp()?;
        let expiry_time = self.env.clock.expiry_time();
        let mut envelope = CommandEnvelope {
            proposed_at,
            expiry_time: None,
            request_id,
            routed_account_and_epoch,
            request_details,
            command,
        };

        if upgrade::EXPIRY_TIME_IN_COMMANDS.is_open_at(self.replica.format_version()) {
            envelope.expiry_time = ClockJump::between(proposed_at, expiry_time).map(|_| expiry_time);
        } else if floor_hold::needs_check(&envelope.command) {
            let date = self.local_view().last_command_time().map_err(not_executed)?.max(proposed_at);
            if self.env.clock.expiry_time_at(date) < date {
                return Box::pin(self.check_and_submit(envelope, date, expiry_time, deadline)).await;
            }
        }
        self.submit(envelope, deadline).await
    }

    /// Submits a command under the rules of [`floor_hold`].
    async fn check_and_submit(
        &self,
        mut envelope: CommandEnvelope,
        date: Timestamp,
        expiry_time: Timestamp,
        deadline: Instant,
    ) -> Result<Outcome, SubmitError> {
        let _turn = timeout_at(deadline, self.floor_hold_turn.lock()).await.map_err(not_executed)?;
        let verdict = {
            let view = self.linearizable_view(deadline).await.map_err(not_executed)?;
            floor_hold::check(view.reader(), &mut envelope.command, date, expiry_time).map_err(not_executed)?
        };

        match verdict {
            Verdict::Submit(held_deletions) => Ok(held_deletions.correct(self.submit(envelope, deadline).await?)),
            Verdict::Reject(rejection) => Ok(Err(rejection)),
            Verdict::Postpone => Err(not_executed(
                "the clock has jumped during an unfinished upgrade; run `bulkhead clock confirm` if the clock is \
                 right, and `bulkhead rollout finish`",
            )),
        }
    }

    /// Returns the timestamp for a command. Fails if this node has not agreed on the time with its peers and the index
    /// has no time yet, because the age of new records could not be determined.
    fn command_timestamp(&self) -> Result<Timestamp, SubmitError> {
        let clock = &self.env.clock;
        if !clock.may_be_wrong() {
            return Ok(clock.wall_time());
        }

        match self.local_view().last_command_time() {
            Ok(index_time) if index_time > Timestamp::default() => Ok(Timestamp::default()),
            Ok(_) => Err(SubmitError::NotExecuted("the time of the cell is not known yet".into())),
            Err(error) => Err(SubmitError::NotExecuted(error.to_string())),
        }
    }

    /// Proposes a command and waits until it is applied. The outcome is durable on a majority when it is returned.
    ///
    /// # Errors
    /// The [`SubmitError`] indicates whether the command may have been executed.
    pub async fn submit(&self, envelope: CommandEnvelope, deadline: Instant) -> Result<Outcome, SubmitError> {
        let outcome = self.replica.propose(Self::encode(&envelope), deadline).await?;
        Self::decode(&outcome)
    }

    // `encode` and `decode` are separate functions to reduce compile time. Inside the `async fn`, the serialization
    // code for all commands and outcomes would be compiled in every crate that awaits it.
    fn encode(envelope: &CommandEnvelope) -> Bytes {
        format::encode(envelope).into()
    }

    fn decode(outcome: &[u8]) -> Result<Outcome, SubmitError> {
        format::decode(outcome).map_err(|error| SubmitError::OutcomeUnknown(error.to_string()))
    }

    /// Returns a view that includes every write that any node acknowledged before this call.
    ///
    /// # Errors
    /// Fails if no leader confirms the view before `deadline`.
    pub async fn linearizable_view(&self, deadline: Instant) -> Result<IndexView, ReadError> {
        if self.expelled_state.is_some() {
            return Ok(self.local_view());
        }
        let generation = self.running_reads.view_generation();
        Ok(IndexView::in_generation(generation, self.replica.linearizable_view(deadline).await?))
    }

    /// Returns a view that is as good as a linearizable one for reading the objects of this bucket, if this node has a
    /// read lease on it.
    pub fn leased_view(&self, bucket: &str) -> Option<IndexView> {
        // After an error, the caller's linearizable read repeats the lookup and reports it.
        let find_scope = |view: &View| Some(read_scope::of_bucket(keys::buckets::by_name(bucket).get(view).ok()??.id));
        let generation = self.running_reads.view_generation();
        let view = self.replica.leased_view(&find_scope).filter(|_| self.expelled_state.is_none())?;
        Some(IndexView::in_generation(generation, view))
    }

    /// Returns a view of this node's own replica, which may be stale. Used for credentials and metrics.
    pub fn local_view(&self) -> IndexView {
        let generation = self.running_reads.view_generation();
        let view = self.expelled_state.clone().map_or_else(|| self.replica.local_view(), Into::into);
        IndexView::in_generation(generation, view)
    }

    pub fn running_reads(&self) -> &Arc<RunningReads> {
        &self.running_reads
    }

    /// Returns the raw usage of the local index, without the garbage that this node has already freed.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn raw_usage(&self) -> Result<RawSpaceUsage, StoreError> {
        let usage = self.local_view().raw_usage()?;
        Ok(RawSpaceUsage { garbage_raw_bytes: self.unfreed_garbage.lock().part_of(usage.garbage_raw_bytes), ..usage })
    }

    pub fn set_unfreed_garbage(&self, garbage: UnfreedGarbage) {
        *self.unfreed_garbage.lock() = garbage;
    }

    /// Opens another upload epoch for this node, and closes the node's upload epochs that no upload uses. The first
    /// call closes all upload epochs of the node's earlier processes. Called at startup and every few minutes.
    ///
    /// # Errors
    /// Fails in the same cases as [`IndexHandle::submit`].
    pub async fn rotate_upload_epoch(&self, deadline: Instant) -> Result<(), SubmitError> {
        self.upload_epochs
            .rotate(self.env.clock.now(), |open_request| self.propose_open_upload_epoch(open_request, deadline))
            .await
    }

    /// Allocates a blob id that is never reused. Its epoch stays open while the lease is held, for at most
    /// [`bulkhead_cell_limits::UPLOAD_EPOCH_LIFETIME`]. Opens an upload epoch if there is none.
    ///
    /// # Errors
    /// Fails like [`IndexHandle::submit`] if an epoch must be opened and cannot be.
    pub async fn lease_blob_id(&self, deadline: Instant) -> Result<BlobLease, SubmitError> {
        self.upload_epochs
            .lease(self.env.clock.now(), |open_request| self.propose_open_upload_epoch(open_request, deadline))
            .await
    }

    /// Reports that a command was rejected because this upload epoch is closed. The next blob id will come from a new
    /// one.
    pub fn on_upload_epoch_closed(&self, epoch: UploadEpoch) {
        self.upload_epochs.record_closed(epoch);
    }

    /// Returns the number of this node's upload epochs that are not known to be closed.
    pub fn open_upload_epoch_count(&self) -> usize {
        self.upload_epochs.open_count()
    }

    /// Generates an id for a multipart upload that starts now.
    pub fn generate_upload_id(&self) -> UploadId {
        UploadId::generate(self.env.clock.wall_time(), self.env.rng.u64())
    }

    /// The underlying replica, which is used to form the Raft group and to read its status.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    async fn propose_open_upload_epoch(
        &self,
        open_request: OpenEpochRequest,
        deadline: Instant,
    ) -> Result<UploadEpoch, SubmitError> {
        let node = self.node;
        let command = match open_request {
            OpenEpochRequest::First => Command::OpenUploadEpoch { node },
            OpenEpochRequest::Next { close_up_to, keep_open } => {
                Command::RotateUploadEpoch { node, close_up_to, keep_open }
            }
        };

        match self.execute(RequestMetadata::default(), command, deadline).await? {
            Ok(CommandResponse::UploadEpochOpened { epoch }) => Ok(epoch),
            other => Err(SubmitError::OutcomeUnknown(format!(
                "opening an upload epoch had the unexpected outcome {other:?}"
            ))),
        }
    }
}
