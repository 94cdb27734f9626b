//! A node's handle to the index: submits commands, reads views, gives out blob ids. Cheap to clone.
//!
//! Sets the time of commands and decides nothing else. Errors say whether a command may have been executed.

use super::{
    command::{Command, Done, Envelope, Outcome},
    epochs::{BlobLease, Opening, UploadEpochs},
    format,
    notification::Cause,
    record::{UploadEpoch, UploadId},
    view::IndexView,
};
use crate::gate::Gate;
use bulkhead_model::{AccountId, Epoch, NodeId, RequestId, Timestamp};
use bulkhead_replica::{ProposeError, ReadError, Replica, SharedState};
use bulkhead_service::Env;
use bytes::Bytes;
use std::sync::Arc;
use tokio::time::Instant;

/// Why a command has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// Not executed, and never will be: it may be submitted again, here or on another node.
    #[error("not executed: {0}")]
    NotExecuted(String),
    /// May have been executed, or may still be.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    #[error("the command is {bytes} bytes, which exceeds the log entry limit of {max} bytes")]
    TooLarge { bytes: usize, max: usize },
}

impl From<ProposeError> for SubmitError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotExecuted(why) => Self::NotExecuted(why),
            ProposeError::Unknown(why) => Self::Unknown(why),
            ProposeError::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
        }
    }
}

/// Fields of a client's request that its command carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Origin {
    /// A repeated request returns the recorded outcome.
    pub request: Option<RequestId>,
    /// The account's epoch as the router knows it.
    pub routed: Option<(AccountId, Epoch)>,
}

/// A node's handle to the index.
#[derive(Clone)]
pub struct IndexHandle {
    replica: Replica,
    env: Env,
    node: NodeId,
    epochs: Arc<UploadEpochs>,
    gate: Gate,
    /// If set, all reads return this state.
    expelled_state: Option<SharedState>,
}

impl IndexHandle {
    /// A handle for `node` on its replica.
    pub fn new(replica: Replica, env: Env, node: NodeId) -> Self {
        let epochs = Arc::new(UploadEpochs::new(&env.rng));
        Self { replica, env, node, epochs, gate: Gate::default(), expelled_state: None }
    }

    #[must_use]
    pub fn with_gate(self, gate: Gate) -> Self {
        Self { gate, ..self }
    }

    /// A handle that reads [the last state](Replica::expelled_state) of this expelled node. Nothing that serves tenants
    /// or deletes data may use it.
    ///
    /// # Errors
    /// When this node is not expelled, or cannot read its index.
    pub async fn of_expelled_node(&self) -> Result<Self, ReadError> {
        Ok(Self { expelled_state: Some(self.replica.expelled_state().await?), ..self.clone() })
    }

    pub fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Adds the time to `command` and submits it. While this node does not know the cell's time, it sends time 0, which changes nothing:
    /// time never goes back.
    ///
    /// # Errors
    /// As [`IndexHandle::submit`].
    pub async fn execute(&self, origin: Origin, command: Command, deadline: Instant) -> Result<Outcome, SubmitError> {
        self.execute_for(origin, None, command, deadline).await
    }

    /// The same with a cause for the command's events. Pass one only if the cell has format 14.
    ///
    /// # Errors
    /// As [`IndexHandle::submit`].
    pub async fn execute_for(
        &self,
        origin: Origin,
        cause: Option<Cause>,
        command: Command,
        deadline: Instant,
    ) -> Result<Outcome, SubmitError> {
        let Origin { request, routed } = origin;
        self.submit(Envelope { time: self.time()?, request, routed, cause, command }, deadline).await
    }

    /// The time for a command. An error while neither this node nor the index knows the time, since nothing's age could be told.
    fn time(&self) -> Result<Timestamp, SubmitError> {
        let clock = &self.env.clock;
        if !clock.is_doubted() {
            return Ok(clock.wall());
        }
        match self.local().time() {
            Ok(known) if known > Timestamp::default() => Ok(Timestamp::default()),
            Ok(_) => Err(SubmitError::NotExecuted("the time of the cell is not known yet".into())),
            Err(error) => Err(SubmitError::NotExecuted(error.to_string())),
        }
    }

    /// Proposes a command and waits until it is applied. The outcome is durable on a majority when it is returned.
    ///
    /// # Errors
    /// [`SubmitError`] says whether the command may have been executed.
    pub async fn submit(&self, envelope: Envelope, deadline: Instant) -> Result<Outcome, SubmitError> {
        let outcome = self.replica.propose(Self::encode(&envelope), deadline).await?;
        Self::decode(&outcome)
    }

    // Inside the `async fn`, the code for all commands and outcomes would be compiled in every crate that awaits it.
    fn encode(envelope: &Envelope) -> Bytes {
        format::encode(envelope).into()
    }

    fn decode(outcome: &[u8]) -> Result<Outcome, SubmitError> {
        format::decode(outcome).map_err(|error| SubmitError::Unknown(error.to_string()))
    }

    /// A view that includes everything acknowledged before this call, on any node.
    ///
    /// # Errors
    /// When no leader confirms it before `deadline`.
    pub async fn read(&self, deadline: Instant) -> Result<IndexView, ReadError> {
        if self.expelled_state.is_some() {
            return Ok(self.local());
        }
        Ok(IndexView::new(self.replica.view(deadline).await?))
    }

    /// This node's own state, which may lag behind: for credentials and metrics.
    pub fn local(&self) -> IndexView {
        IndexView::new(self.expelled_state.clone().map_or_else(|| self.replica.local_view(), Into::into))
    }

    /// Opens another upload epoch for this node, and closes its epochs without uploads. The first call closes all epochs of earlier
    /// processes. Called at start and every few minutes.
    ///
    /// # Errors
    /// As [`IndexHandle::submit`].
    pub async fn rotate_epoch(&self, deadline: Instant) -> Result<(), SubmitError> {
        self.epochs.rotate(self.env.clock.now(), |opening| self.propose_epoch(opening, deadline)).await
    }

    /// A blob id that is never used again. Its epoch stays open while the lease is held, for at most [`bulkhead_cell_limits::EPOCH_LIFE`]. Opens
    /// an upload epoch when there is none.
    ///
    /// # Errors
    /// As [`IndexHandle::submit`], when an epoch had to be opened and could not be.
    pub async fn lease_blob(&self, deadline: Instant) -> Result<BlobLease, SubmitError> {
        self.epochs.lease(self.env.clock.now(), |opening| self.propose_epoch(opening, deadline)).await
    }

    /// Reports that a command was refused because this epoch is closed: the next blob id comes from a new one.
    pub fn epoch_closed(&self, epoch: UploadEpoch) {
        self.epochs.close(epoch);
    }

    /// Upload epochs of this node that are not known to be closed.
    pub fn open_epochs(&self) -> usize {
        self.epochs.open_count()
    }

    /// A fresh id for a multipart upload initiated now.
    pub fn upload_id(&self) -> UploadId {
        UploadId::mint(self.env.clock.wall(), self.env.rng.u64())
    }

    /// The replica underneath, to form the Raft group and to read its status.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    async fn propose_epoch(&self, opening: Opening, deadline: Instant) -> Result<UploadEpoch, SubmitError> {
        let node = self.node;
        let command = match opening {
            Opening::First => Command::OpenEpoch { node },
            Opening::Next { to, keep } => Command::RotateEpoch { node, to, keep },
        };
        match self.execute(Origin::default(), command, deadline).await? {
            Ok(Done::EpochOpened { epoch }) => Ok(epoch),
            other => Err(SubmitError::Unknown(format!("opening an upload epoch had the unexpected outcome {other:?}"))),
        }
    }
}
