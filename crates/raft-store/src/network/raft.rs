//! Implements openraft's network traits on top of [`PeerRpc`].

use super::{
    CallError, DAMAGED_CHECKPOINT_STATUS, PeerRpc,
    messages::{AppendResponse, WireVoteRequest},
    path, peers,
    resumable_transfer::{CheckpointTransfer, TransferError},
};
use crate::{
    limits::{
        APPEND_TIMEOUT, CHECKPOINT_CALL_BYTES_MAX, CHECKPOINT_SEND_STALL_TIMEOUT, CHECKPOINT_TRANSFER_TIMEOUT,
        VOTE_TIMEOUT,
    },
    log_pins::{LogPinGuard, LogPins},
    snapshot::{self, CheckpointHeader, StoredCheckpoint},
    types::{Peer, TypeConfig, Vote, position_after},
};
use bulkhead_service::{client::ClientError, env::Tasks};
use futures::{StreamExt, TryStreamExt};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use openraft::{
    OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::{select, sync::Notify, time::timeout};

/// Creates a [`PeerClient`] for each peer.
pub(crate) struct NetworkFactory {
    pub node_id: u64,
    pub peer_rpc: PeerRpc,
    pub tasks: Tasks,
    pub log_pins: Arc<LogPins>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> PeerClient {
        let peer_rpc = self.peer_rpc.clone();
        let tasks = self.tasks.clone();
        let log_pins = Arc::clone(&self.log_pins);
        PeerClient { own_id: self.node_id, target, peer: peer.clone(), peer_rpc, tasks, log_pins }
    }
}

/// openraft's client for one peer.
pub(crate) struct PeerClient {
    own_id: u64,
    target: u64,
    peer: Peer,
    peer_rpc: PeerRpc,
    tasks: Tasks,
    log_pins: Arc<LogPins>,
}

impl PeerClient {
    async fn call_peer<Req: Serialize, Resp: DeserializeOwned>(
        &self,
        rpc_type: RPCTypes,
        path: &str,
        message: &Req,
        rpc_timeout: Duration,
    ) -> Result<Resp, RPCError<TypeConfig>> {
        let response = self.peer_rpc.send_message(self.target, &self.peer, path, message, rpc_timeout).await;
        response.map_err(|error| self.to_rpc_error(rpc_type, error))
    }

    /// Sends a checkpoint, and returns the receiver's vote.
    async fn send_checkpoint(&self, vote: Vote, checkpoint: Arc<StoredCheckpoint>) -> Result<Vote, TransferError> {
        let log_pin = self.log_pins.pin_for_transfer(self.target, checkpoint.position());
        let header = snapshot::checkpoint_header(vote, &checkpoint)?;
        let total_bytes: u64 = header.files.iter().map(|(_, length)| length).sum();
        tracing::info!(target = self.target, bytes = total_bytes, files = header.files.len(), "sending a checkpoint");

        let Self { target, ref peer, ref peer_rpc, ref tasks, .. } = *self;
        let checksums = Default::default();
        let transfer = CheckpointTransfer {
            target,
            peer,
            peer_rpc,
            tasks,
            header: &header,
            checkpoint: &checkpoint,
            log_pin: &log_pin,
            checksums,
        };

        let vote = if total_bytes > CHECKPOINT_CALL_BYTES_MAX {
            transfer.run().await?
        } else {
            self.stream_checkpoint(&header, checkpoint, &log_pin).await?
        };

        log_pin.mark_installed();
        Ok(vote)
    }

    /// Sends a whole checkpoint in one request.
    async fn stream_checkpoint(
        &self,
        header: &CheckpointHeader,
        checkpoint: Arc<StoredCheckpoint>,
        log_pin: &LogPinGuard,
    ) -> Result<Vote, TransferError> {
        let progress = Arc::new(Notify::new());
        let progress_sender = Arc::clone(&progress);
        let blocks = snapshot::checkpoint_body(header, checkpoint, self.tasks.clone())?
            .inspect(move |_| progress_sender.notify_one());
        let body = StreamBody::new(blocks.boxed().map_ok(Frame::data).map_err(Into::into)).boxed_unsync();
        let request =
            self.peer_rpc.post(self.target, &self.peer, path::STREAMED_CHECKPOINT, body, CHECKPOINT_TRANSFER_TIMEOUT);
        let response = select! {
            error = wait_for_stall(&progress, log_pin) => return Err(error),
            response = request => response.map_err(CallError::from)?,
        };

        if response.status() == DAMAGED_CHECKPOINT_STATUS {
            return Err(TransferError::CheckpointDamaged);
        }
        Ok(peers::decode_response::<SnapshotResponse<TypeConfig>>(response)?.vote)
    }

    fn to_rpc_error(&self, rpc_type: RPCTypes, error: CallError) -> RPCError<TypeConfig> {
        match error {
            CallError::Transport(ClientError::TimedOut(timeout)) => {
                RPCError::Timeout(Timeout { action: rpc_type, id: self.own_id, target: self.target, timeout })
            }
            // Report these errors as unreachable, so that openraft backs off before it calls the peer again.
            CallError::Transport(ClientError::Unreachable(_) | ClientError::CertificateRejected(_))
            | CallError::Rejected(_) => RPCError::Unreachable(Unreachable::new(&error)),
            CallError::Transport(_) | CallError::Wire(_) => RPCError::Network(NetworkError::new(&error)),
        }
    }
}

/// Resolves when the receiver has accepted no data for [`CHECKPOINT_SEND_STALL_TIMEOUT`]. The timeout is needed because
/// a receiver that loses power does not close the connection. Also resolves when `log_pin` is released, because the log
/// entries that the receiver needs after the checkpoint may then be purged.
async fn wait_for_stall(progress: &Notify, log_pin: &LogPinGuard) -> TransferError {
    while timeout(CHECKPOINT_SEND_STALL_TIMEOUT, progress.notified()).await.is_ok() {
        if !log_pin.is_pinned() {
            return TransferError::LogPinReleased;
        }
        log_pin.record_progress();
    }
    CallError::Transport(ClientError::TimedOut(CHECKPOINT_SEND_STALL_TIMEOUT)).into()
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = Arc<StoredCheckpoint>;

    /// A request with entries gets a longer timeout than a heartbeat, because the follower syncs the entries before it
    /// responds.
    #[tracing::instrument(name = "raft.append", level = "debug", skip_all, fields(target = self.target, entries = rpc.entries.len()))]
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        if !rpc.entries.is_empty() && self.log_pins.is_too_far_behind(position_after(rpc.prev_log_id.as_ref())) {
            let error = std::io::Error::other("the node is further behind than the log can keep");
            return Err(RPCError::Network(NetworkError::new(&error)));
        }

        let rpc_timeout = if rpc.entries.is_empty() { option.soft_ttl() } else { APPEND_TIMEOUT };
        let response: AppendResponse = self.call_peer(RPCTypes::AppendEntries, path::APPEND, &rpc, rpc_timeout).await?;
        response.into_result(&rpc).ok_or_else(|| {
            let error = std::io::Error::other("the node reported a conflict before the first entry");
            RPCError::Network(NetworkError::new(&error))
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call_peer(RPCTypes::Vote, path::VOTE, &WireVoteRequest::from(rpc), VOTE_TIMEOUT).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call_peer(RPCTypes::Vote, path::PRE_VOTE, &WireVoteRequest::from(rpc), VOTE_TIMEOUT).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Arc<StoredCheckpoint>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let result = select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            result = self.send_checkpoint(vote, snapshot.snapshot) => result,
        };

        match result {
            Ok(vote) => Ok(SnapshotResponse::new(vote)),
            Err(TransferError::Call(error)) => Err(self.to_rpc_error(RPCTypes::InstallSnapshot, error).into()),
            Err(error) => {
                tracing::warn!(node = self.target, %error, "a checkpoint transfer failed");
                if matches!(error, TransferError::CheckpointDamaged | TransferError::Unreadable(_)) {
                    self.log_pins.scrub_requested.notify_one();
                }
                Err(StreamingError::Network(NetworkError::new(&error)))
            }
        }
    }

    /// Every leadership transfer calls this method. The transfer is recorded before any other node learns of it, so
    /// that this node stops acting as the leader first.
    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.peer_rpc.record_leadership_transfer(rpc.from_leader().leader_id.term);
        self.call_peer(RPCTypes::TransferLeader, path::TRANSFER_LEADER, &rpc, option.soft_ttl()).await
    }
}
