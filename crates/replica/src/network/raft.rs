//! openraft's calls over [`Peers`].

use super::{
    CallError, DAMAGED_CHECKPOINT, Peers,
    messages::{AppendResponse, Candidacy},
    path, peers,
    resume::{Transfer, TransferError},
};
use crate::{
    limits::{APPEND_MAX, CHECKPOINT_CALL_BYTES, CHECKPOINT_STANDSTILL_MAX, CHECKPOINT_TRANSFER_MAX},
    snapshot::{self, Head, Saved},
    transfers::{Sending, Transfers},
    types::{Peer, TypeConfig, Vote, position},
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

/// Makes [`Link`]s.
pub(crate) struct Factory {
    pub node: u64,
    pub peers: Peers,
    pub tasks: Tasks,
    pub transfers: Arc<Transfers>,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Link;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Link {
        let peers = self.peers.clone();
        let tasks = self.tasks.clone();
        let transfers = Arc::clone(&self.transfers);
        Link { node: self.node, target, peer: peer.clone(), peers, tasks, transfers }
    }
}

/// openraft's client for one peer.
pub(crate) struct Link {
    node: u64,
    target: u64,
    peer: Peer,
    peers: Peers,
    tasks: Tasks,
    transfers: Arc<Transfers>,
}

impl Link {
    async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        action: RPCTypes,
        path: &str,
        question: &Q,
        patience: Duration,
    ) -> Result<A, RPCError<TypeConfig>> {
        let answer = self.peers.ask(self.target, &self.peer, path, question, patience).await;
        answer.map_err(|error| self.explain(action, error))
    }

    /// Sends a checkpoint, and returns the receiver's vote.
    async fn send_checkpoint(&self, vote: Vote, saved: Arc<Saved>) -> Result<Vote, TransferError> {
        let hold = self.transfers.begin(self.target, saved.position());
        let head = snapshot::head(vote, &saved)?;
        let bytes: u64 = head.files.iter().map(|(_, length)| length).sum();
        tracing::info!(target = self.target, bytes, files = head.files.len(), "sending a checkpoint");
        let Self { target, ref peer, ref peers, ref tasks, .. } = *self;
        let checksums = Default::default();
        let transfer = Transfer { target, peer, peers, tasks, head: &head, saved: &saved, hold: &hold, checksums };
        let resumed = if bytes > CHECKPOINT_CALL_BYTES { Some(transfer.run().await) } else { None };
        let vote = match resumed {
            None | Some(Err(TransferError::Unsupported)) => self.stream(&head, saved, &hold).await?,
            Some(result) => result?,
        };
        hold.arrived();
        Ok(vote)
    }

    /// Sends a whole checkpoint in one request.
    async fn stream(&self, head: &Head, saved: Arc<Saved>, hold: &Sending) -> Result<Vote, TransferError> {
        let taken = Arc::new(Notify::new());
        let takes = Arc::clone(&taken);
        let pieces = snapshot::body(head, saved, self.tasks.clone())?.inspect(move |_| takes.notify_one());
        let body = StreamBody::new(pieces.boxed().map_ok(Frame::data).map_err(Into::into)).boxed_unsync();
        let sent = self.peers.post(self.target, &self.peer, path::SNAPSHOT, body, CHECKPOINT_TRANSFER_MAX);
        let response = select! {
            error = standstill(&taken, hold) => return Err(error),
            response = sent => response.map_err(CallError::from)?,
        };
        if response.status() == DAMAGED_CHECKPOINT {
            return Err(TransferError::Rejected);
        }
        Ok(peers::read::<SnapshotResponse<TypeConfig>>(response)?.vote)
    }

    fn explain(&self, action: RPCTypes, error: CallError) -> RPCError<TypeConfig> {
        match error {
            CallError::Transport(ClientError::TimedOut(timeout)) => {
                RPCError::Timeout(Timeout { action, id: self.node, target: self.target, timeout })
            }
            // openraft waits before it calls an unreachable peer again.
            CallError::Transport(ClientError::Unreachable(_) | ClientError::Untrusted(_)) | CallError::Refused(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
            CallError::Transport(_) | CallError::Wire(_) => RPCError::Network(NetworkError::new(&error)),
        }
    }
}

/// Resolves when no piece was taken for [`CHECKPOINT_STANDSTILL_MAX`]. Nothing else shows that a receiver has lost power.
/// Also resolves when the log is released.
async fn standstill(taken: &Notify, hold: &Sending) -> TransferError {
    while timeout(CHECKPOINT_STANDSTILL_MAX, taken.notified()).await.is_ok() {
        if !hold.is_held() {
            return TransferError::Released;
        }
        hold.progressed();
    }
    CallError::Transport(ClientError::TimedOut(CHECKPOINT_STANDSTILL_MAX)).into()
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = Arc<Saved>;

    /// Entries get a longer timeout than a heartbeat, because the follower syncs them before it responds.
    #[tracing::instrument(name = "raft.append", level = "debug", skip_all, fields(target = self.target, entries = rpc.entries.len()))]
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        if !rpc.entries.is_empty() && self.transfers.is_cut_off(position(rpc.prev_log_id.as_ref())) {
            let error = std::io::Error::other("the node is further behind than the log can keep");
            return Err(RPCError::Network(NetworkError::new(&error)));
        }
        let patience = if rpc.entries.is_empty() { option.soft_ttl() } else { APPEND_MAX };
        let response: AppendResponse = self.ask(RPCTypes::AppendEntries, path::APPEND, &rpc, patience).await?;
        response.into_result(&rpc).ok_or_else(|| {
            let error = std::io::Error::other("the node reported a conflict before the first entry");
            RPCError::Network(NetworkError::new(&error))
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask(RPCTypes::Vote, path::VOTE, &Candidacy::from(rpc), option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask(RPCTypes::Vote, path::PRE_VOTE, &Candidacy::from(rpc), option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Arc<Saved>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = self.send_checkpoint(vote, snapshot.snapshot) => sent,
        };
        match sent {
            Ok(vote) => Ok(SnapshotResponse::new(vote)),
            Err(TransferError::Call(error)) => Err(self.explain(RPCTypes::InstallSnapshot, error).into()),
            Err(error) => {
                tracing::warn!(node = self.target, %error, "a checkpoint transfer failed");
                if matches!(error, TransferError::Rejected | TransferError::Unreadable(_)) {
                    self.transfers.scrub_wanted.notify_one();
                }
                Err(StreamingError::Network(NetworkError::new(&error)))
            }
        }
    }

    /// Every hand-over passes through here. It is recorded before any other node hears of it, so that this node stops acting as the leader first.
    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.peers.give_lead_away(rpc.from_leader().leader_id.term);
        self.ask(RPCTypes::TransferLeader, path::TRANSFER_LEADER, &rpc, option.soft_ttl()).await
    }
}
