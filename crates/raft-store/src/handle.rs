//! [`Replica`], the handle to one member of a Raft group. It forms the group, proposes commands, reads the state and
//! watches the status. It is cheap to clone.
//!
//! This module must treat the stored data as opaque.

use crate::{
    limits::{LEADER_RETRY_DELAY, RAFT_ENTRY_BYTES_MAX, STEP_DOWN_TIMEOUT},
    machine::{StateMachine, StateObserver},
    medium::{Backend, StorageMedium},
    membership::{MembershipError, MembershipManager, leader_candidates},
    memory::MemoryDisk,
    monitor::status_from_metrics,
    network,
    open::{self, ReplicaInner, SharedInner},
    propose::{Leader, current_leader},
    quorum::NO_QUORUM_MESSAGE,
    read_leases::ReadScope,
    resources::ResourceLimits,
    slots::Slot,
    status_reports::{PeerClockReading, PeerStatusExchange, StatusReporter},
    store::View,
};
use bulkhead_model::{Az, NodeId, api::cell::Member};
use bulkhead_service::{Env, auth::Token, client::Client, tls::TransportSecurity};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver};
use std::{collections::BTreeMap, io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{self, Instant},
};

/// The configuration of a replica.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// The data directory. Holds `log/`, `state/`, `checkpoints/` and `incoming/`.
    pub dir: PathBuf,
    pub node_id: NodeId,
    pub az: Az,
    /// The address at which this node serves its peers.
    pub peer_address: SocketAddr,
    /// The size of RocksDB's block cache, in bytes.
    pub cache_bytes: u64,
    pub resources: ResourceLimits,
    /// A checkpoint is taken, and the log purged, after this many bytes of log. Each entry after the last checkpoint
    /// takes about 100 bytes of memory.
    pub checkpoint_log_bytes: u64,
    /// The token that peers must present, and that this node presents to them. `None` admits every caller.
    pub peer_token: Option<Token>,
    /// How this node connects to its peers: in plaintext or with TLS. The server for [`Replica::peer_api`] must use the
    /// same setting.
    pub transport_security: TransportSecurity,
}

/// Why a replica could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(pub String);

/// The reason why a proposal returned no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was not executed and never will be: it is safe to propose it again.
    #[error("not executed: {0}")]
    NotExecuted(String),
    /// The command may have been executed, or may be executed later.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(String),
    #[error("the command is {bytes} bytes, which exceeds the log entry limit of {max} bytes")]
    TooLarge { bytes: usize, max: usize },
}

/// Why a linearizable read was not possible in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a consistent read failed: {0}")]
pub struct ReadError(pub String);

/// Why the group was not formed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the group was not formed: {0}")]
pub struct FormGroupError(pub String);

/// The status of the Raft group as this node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftStatus {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The number of entries that this node has applied since the group was formed.
    pub applied_entries: u64,
    /// The nodes that hold a slot (a permanent position in the group), with or without a vote. Empty before the group
    /// is formed.
    pub members: Vec<Member>,
    /// The nodes that are joining: they follow the log, and have neither a slot nor a vote.
    pub learners: Vec<Member>,
    /// The members that vote.
    pub voters: Vec<NodeId>,
    /// The slot of each member. While a voter is replaced, the old and the new node have the same one.
    pub slots: BTreeMap<NodeId, Slot>,
    /// Whether this node has caught up with what was committed before it started, knows a leader, and has the
    /// [floor](StateMachine::floor_format)'s format.
    pub is_ready: bool,
    /// This node has lost its data or was expelled by a recovery. It does not participate in the group and must be
    /// replaced.
    pub must_be_replaced: bool,
    /// Why consensus has stopped on this node, for example a disk error.
    pub fatal_error: Option<String>,
}

/// The error message of a node that must be replaced. It is returned immediately, because waiting for a leader would
/// not help.
const MUST_BE_REPLACED_MESSAGE: &str = "this node has lost its data";

const STALLED_MESSAGE: &str = "this node cannot apply writes until its damaged index is rebuilt";

/// One member of a group.
#[derive(Clone)]
pub struct Replica {
    pub(crate) inner: SharedInner,
}

// Large futures are boxed, so that they are compiled here once and not in every crate that awaits them.
impl Replica {
    /// Opens the state below `config.dir` (creating it when absent) and starts taking part in the group.
    ///
    /// # Errors
    /// Fails if the directory cannot be read or holds another node's state.
    pub fn open(
        config: ReplicaConfig,
        machine: Arc<dyn StateMachine>,
        env: Env,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        let client = Client::new(config.peer_token.as_ref(), config.transport_security.client_config());
        Self::open_with_backend(Backend { medium: StorageMedium::Files, client }, config, machine, env)
    }

    /// Like [`Replica::open`], but for a simulation: the state and the log are on `disk`, and `client` calls the peers.
    /// Checkpoints are still files below `config.dir`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Replica::open`].
    pub fn open_simulated(
        config: ReplicaConfig,
        machine: Arc<dyn StateMachine>,
        env: Env,
        disk: &MemoryDisk,
        client: Client,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Self::open_with_backend(Backend { medium: StorageMedium::Memory(disk.clone()), client }, config, machine, env)
    }

    /// The future is boxed, so that the crates that poll it do not compile all of the Raft code again.
    fn open_with_backend(
        backend: Backend,
        config: ReplicaConfig,
        machine: Arc<dyn StateMachine>,
        env: Env,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        async move { Ok(Self { inner: SharedInner::new(open::open(config, machine, env, backend).await?) }) }.boxed()
    }

    /// The API for peers, to be served on `config.peer_address`. All routes are below `/raft/`.
    pub fn peer_api(&self) -> axum::Router {
        network::router(Arc::clone(&self.inner.server), self.inner.peer_token.clone())
    }

    /// Forms the group with these voters, after each has reported its identity. Idempotent for the same members.
    ///
    /// # Errors
    /// Fails if the group exists with other members, or this node is not among `members`.
    pub fn form_group<'a>(&'a self, members: &'a [Member]) -> BoxFuture<'a, Result<(), FormGroupError>> {
        self.form_group_with_voters(members, members.len())
    }

    /// Like [`Replica::form_group`], but only `voter_count` of the members vote, spread over the AZs. Call it on the
    /// first member, and retry on the leader after a failure. All members vote if each has its own AZ.
    ///
    /// # Errors
    /// Fails in the same cases as [`Replica::form_group`], and if the members without a vote could not be added.
    pub fn form_group_with_voters<'a>(
        &'a self,
        members: &'a [Member],
        voter_count: usize,
    ) -> BoxFuture<'a, Result<(), FormGroupError>> {
        Box::pin(async move { self.membership_manager().form_group(members, voter_count).await })
    }

    /// Returns whether this node has ever been a member of a group.
    ///
    /// # Errors
    /// Fails if consensus has stopped.
    pub fn is_formed(&self) -> BoxFuture<'_, Result<bool, FormGroupError>> {
        Box::pin(async move { Ok(!self.membership_manager().current_nodes().await?.members.is_empty()) })
    }

    /// Proposes `command`, through the leader if this node is not the leader, and returns the state machine's outcome.
    ///
    /// Waits while no leader is known, but fails within two seconds if the quorum is lost. Immediately rejects a
    /// command in a format that some member cannot read.
    ///
    /// # Errors
    /// The [`ProposeError`] indicates whether the command may have been executed.
    #[tracing::instrument(name = "raft.propose", skip_all, fields(bytes = command.len()))]
    pub fn propose(&self, command: Bytes, deadline: Instant) -> BoxFuture<'_, Result<Bytes, ProposeError>> {
        Box::pin(async move {
            metrics::counter!("bulkhead_replica_proposals_total").increment(1);
            if let Some(reason) = self.reason_not_to_serve() {
                return Err(ProposeError::NotExecuted(reason.into()));
            }

            if command.len() > RAFT_ENTRY_BYTES_MAX {
                return Err(ProposeError::TooLarge { bytes: command.len(), max: RAFT_ENTRY_BYTES_MAX });
            }

            self.pass_barrier(deadline).await.map_err(ProposeError::NotExecuted)?;
            if let Some(reason) = self.inner.format_gate.rejection_reason(&command) {
                return Err(ProposeError::NotExecuted(reason));
            }
            self.inner.proposer.propose(command, deadline).await
        })
    }

    /// Returns a linearizable view: it includes every command acknowledged on any node before this call. Uses Raft's
    /// ReadIndex protocol, with one round for many concurrent reads.
    ///
    /// # Errors
    /// Fails if no leader confirms the read index before `deadline`. Fails within two seconds if the quorum is lost.
    #[tracing::instrument(name = "raft.view", level = "debug", skip_all)]
    pub fn linearizable_view(&self, deadline: Instant) -> BoxFuture<'_, Result<View, ReadError>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                view = self.wait_for_linearizable_view(deadline) => view,
                () = self.inner.proposer.quorum_tracker.wait_until_lost() => Err(ReadError(NO_QUORUM_MESSAGE.into())),
            }
        })
    }

    /// Returns a view that is linearizable for the scope that `find_scope` returns, if this node has a read lease on
    /// it. Frequent calls make the node request that lease.
    pub fn leased_view(&self, find_scope: &dyn Fn(&View) -> Option<ReadScope>) -> Option<View> {
        let applied_position = self.inner.store.applied_position();
        let view = self.local_view();
        let held_leases = &self.inner.server.leader_ops.held_leases;
        if !held_leases.allows_read(find_scope(&view)?, applied_position, &self.inner.env.clock) {
            return None;
        }

        metrics::counter!("bulkhead_replica_reads_leased_total").increment(1);
        Some(view)
    }

    fn reason_not_to_serve(&self) -> Option<&'static str> {
        if self.inner.server.must_be_replaced() {
            return Some(MUST_BE_REPLACED_MESSAGE);
        }
        self.inner.store.is_stalled().then_some(STALLED_MESSAGE)
    }

    async fn wait_for_linearizable_view(&self, deadline: Instant) -> Result<View, ReadError> {
        let required_entry_count = loop {
            if let Some(reason) = self.reason_not_to_serve() {
                return Err(ReadError(reason.into()));
            }

            self.pass_barrier(deadline).await.map_err(ReadError)?;
            match self.inner.read_queue.read_index(deadline).await {
                Ok(position) => break position,
                Err(reason) if self.inner.env.clock.now() + LEADER_RETRY_DELAY >= deadline => {
                    return Err(ReadError(reason));
                }
                Err(_) => self.inner.proposer.wait_for_leader_change(deadline).await,
            }
        };

        let mut applied = self.inner.store.watch_applied_position();
        let wait = applied.wait_for(|applied| *applied >= required_entry_count);
        match time::timeout_at(deadline, wait).await.map(|wait| wait.map(drop)) {
            Ok(Ok(())) => Ok(self.local_view()),
            Ok(Err(_)) => Err(ReadError("this node is stopping".into())),
            Err(_) => Err(ReadError(format!("entry {required_entry_count} is not applied here yet"))),
        }
    }

    /// Returns whether the quorum is lost: no majority of the voters responds, so reads and proposals fail, even if
    /// [`Replica::status`] reports a leader.
    pub fn is_quorum_lost(&self) -> bool {
        self.inner.proposer.quorum_tracker.is_lost()
    }

    /// Resolves when the quorum is lost, so that work that needs other nodes can stop waiting for them.
    pub async fn wait_until_quorum_lost(&self) {
        self.inner.proposer.quorum_tracker.wait_until_lost().await;
    }

    /// Reports every later change of this node's state to `observer`.
    pub fn add_observer(&self, observer: Arc<dyn StateObserver>) {
        self.inner.store.observers.write().push(observer);
    }

    /// Returns a view of this node's current state, which may lag behind the group.
    pub fn local_view(&self) -> View {
        self.inner.store.view()
    }

    /// Returns the size of the state store's write-ahead log, which the next start has to flush. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the store's directory cannot be listed.
    pub fn state_wal_bytes(&self) -> io::Result<u64> {
        self.inner.store.database().wal_bytes()
    }

    /// Empties the state store's write-ahead log by flushing the memtables. Blocks until all pending compactions have
    /// finished.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn flush_state(&self) -> io::Result<()> {
        self.inner.store.database().flush_and_compact().map_err(io::Error::other)
    }

    /// Frees some of the disk space of deleted large values, if such values take more than `bytes_min`. Rewrites
    /// their keys and up to a tenth of the values, so call it only when space is short. Does nothing if the state is
    /// damaged, because a compaction that reads the damage stops the replica before it can be repaired. Returns
    /// whether space was freed.
    ///
    /// # Errors
    /// Fails if a file cannot be written, or if the replica has stopped.
    pub async fn reclaim_large_values(
        &self,
        bytes_min: u64,
        tasks: &bulkhead_service::env::Tasks,
    ) -> Result<bool, crate::StoreError> {
        if self.damage_reason().is_some() {
            return Ok(false);
        }

        let store_error = |error: &dyn std::error::Error| crate::StoreError::Store(error.to_string());
        let store = Arc::clone(&self.inner.store);
        let reclaim = tasks.run_blocking_work(move || store.reclaim_large_values(bytes_min));
        let has_freed = reclaim.await.map_err(|error| store_error(&error))??;
        if has_freed {
            // The current checkpoint has hard links to the obsolete files.
            self.inner.raft.trigger().snapshot().await.map_err(|error| store_error(&error))?;
        }
        Ok(has_freed)
    }

    /// Returns the bytes that [`Self::reclaim_large_values`] can free in the end. Blocks briefly.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn reclaimable_bytes(&self) -> Result<u64, crate::StoreError> {
        self.inner.store.database().reclaimable_bytes()
    }

    /// Returns the status of the group as this node sees it.
    pub fn status(&self) -> RaftStatus {
        let is_ready = self.inner.status.borrow().is_ready && self.has_floor_format();
        let raft_metrics = self.inner.raft.metrics().borrow_watched().clone();
        status_from_metrics(&raft_metrics, is_ready, self.inner.server.must_be_replaced())
    }

    /// Subscribes to the number of log entries that this node has applied.
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.inner.store.watch_applied_position()
    }

    /// Subscribes to the status.
    pub fn watch_status(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// Resolves when consensus has stopped on this node or its state must be rebuilt, and returns the reason. The
    /// process must then exit and restart from the data on stable storage. A node that is stalled by damage first waits
    /// until a peer can provide an intact state.
    pub async fn wait_for_fatal_error(&self) -> String {
        let mut status = self.watch_status();
        let store = Arc::clone(&self.inner.store);
        let stop_token = self.inner.stop_token.clone();
        let failure = async move {
            let status = RaftStatus::clone(&*status.wait_for(|status| status.fatal_error.is_some()).await.ok()?);
            if store.is_stalled() && status.members.len() > 1 {
                drop(store);
                stop_token.cancelled().await;
            }
            status.fatal_error
        };
        // The caller is usually the main thread. Waiting in a task avoids waking that thread for every status change.
        let result = self.inner.restart_token.run_until_cancelled(self.inner.env.tasks.run_in_task(failure)).await;
        let Some(result) = result else { return "the index is damaged, and will be rebuilt at the next start".into() };
        result.ok().flatten().unwrap_or_else(|| "this node is stopping".into())
    }

    /// Describes the damage that was found in this node's state, if any. It is reported until the state is rebuilt.
    pub fn damage_reason(&self) -> Option<String> {
        self.inner.store.damage_reason()
    }

    /// Waits until this node is ready to serve. Returns whether it was ready by `deadline`.
    pub async fn wait_ready(&self, deadline: Instant) -> bool {
        let mut status = self.watch_status();
        matches!(time::timeout_at(deadline, status.wait_for(|status| status.is_ready)).await, Ok(Ok(_)))
    }

    /// While the quorum is lost, describes which nodes this node is waiting for and what an operator can do. Otherwise
    /// returns `None`.
    pub fn describe_quorum_wait(&self) -> Option<String> {
        if !self.is_quorum_lost() {
            return None;
        }
        let voters: Vec<_> = self.status().voters.iter().map(ToString::to_string).collect();
        Some(format!("a majority of nodes {} to be reachable; start the nodes that are down", voters.join(", ")))
    }

    /// Returns whether this node believes that it is the leader. A partitioned node may be wrong: see
    /// [`Replica::has_leader_lease`].
    pub fn is_leader(&self) -> bool {
        matches!(current_leader(&self.inner.raft, self.inner.node_id.0), Leader::ThisNode)
    }

    /// Returns whether this node is the leader, has not started a leadership transfer, and has heard from a majority
    /// within the maximum election timeout. In that case no other node can have been elected since, unless a follower
    /// restarted meanwhile. Work that must not run on two nodes at once runs only while this is true.
    pub fn has_leader_lease(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_only_voter = metrics.membership_config.membership().voter_ids().count() == 1;
        let lease_duration = Duration::from_millis(self.inner.raft.config().election_timeout_max);
        let has_recent_quorum = metrics.last_quorum_acked.is_some_and(|acked_at| acked_at.elapsed() < lease_duration);
        let is_leader = metrics.current_leader == Some(self.inner.node_id.0)
            && self.inner.peer_rpc.may_act_as_leader(metrics.current_term);
        is_leader && (is_only_voter || has_recent_quorum)
    }

    /// Returns the number of syncs of the log since it was opened. Concurrent proposals share a sync.
    pub fn log_sync_count(&self) -> u64 {
        self.inner.log.sync_count()
    }

    /// Adds a learner: a member without a vote. Returns when the change is committed; the node catches up afterwards.
    /// Idempotent. Must be called on the leader.
    ///
    /// # Errors
    /// Fails if this node is not the leader, another change is in progress, or the new node does not respond or cannot
    /// read the group's format.
    pub fn add_learner<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<(), MembershipError>> {
        Box::pin(async move { self.membership_manager().add_learner(member).await })
    }

    /// Makes exactly these nodes the members; each must be in the group already, and all others leave it. In a group
    /// with [slots](Slot), a new node inherits the slot of the node that it replaces, and votes only if that node did.
    /// If the leader is to leave, it transfers leadership and returns an error: retry on the next leader. Idempotent.
    ///
    /// # Errors
    /// Fails if this node is not the leader, a node is not in the group, a slot would be empty, or another change is in
    /// progress.
    pub fn set_members<'a>(&'a self, members: &'a [NodeId]) -> BoxFuture<'a, Result<(), MembershipError>> {
        self.set_members_with_learner(members, None)
    }

    /// Like [`Replica::set_members`], but the node `learner`, if it is in the group and not among `members`, stays in
    /// the group without a vote. The group must not have slots.
    ///
    /// # Errors
    /// Fails in the same cases as [`Replica::set_members`].
    pub fn set_members_with_learner<'a>(
        &'a self,
        members: &'a [NodeId],
        learner: Option<NodeId>,
    ) -> BoxFuture<'a, Result<(), MembershipError>> {
        Box::pin(async move { self.membership_manager().set_members(members, learner).await })
    }

    /// Transfers leadership to `to`, if this node is the leader. Returns at once; watch the status for the result.
    ///
    /// # Errors
    /// Fails if consensus has stopped.
    pub fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move { self.membership_manager().transfer_leader(to).await })
    }

    /// If this node is the leader, transfers leadership to a voter that has all committed entries, so that stopping
    /// this node causes no election timeout. Returns when another node is the leader, or after [`STEP_DOWN_TIMEOUT`].
    pub async fn step_down(&self) {
        let handover = async {
            let mut successor = None;
            while self.is_leader() && self.status().voters.len() > 1 {
                if successor.is_none() {
                    successor = leader_candidates(&self.inner.raft.metrics().borrow_watched()).first().copied();
                    if let Some(successor) = successor {
                        self.transfer_leader(NodeId(successor)).await?;
                    }
                }
                time::sleep(LEADER_RETRY_DELAY).await;
            }

            Ok::<_, MembershipError>(())
        };

        match time::timeout(STEP_DOWN_TIMEOUT, handover).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::info!(%error, "leadership was not handed over"),
            Err(_) => tracing::info!("no other node has taken over leadership"),
        }
    }

    /// Returns the group's format version, as applied on this node. Commands in newer formats are rejected.
    pub fn format_version(&self) -> u8 {
        self.inner.store.format_version()
    }

    /// Returns digests of the mutations of the latest blocks of entries, keyed by the last index of each block.
    /// Replicas that have different digests for a block have diverged.
    pub fn mutation_digests(&self) -> BTreeMap<u64, u64> {
        self.inner.store.mutation_digests.lock().complete_blocks()
    }

    /// Registers a source of data for the status reports that the nodes exchange once a second. Must be called before
    /// [`Replica::peer_api`].
    pub fn add_peer_status_exchange(&self, exchange: Arc<dyn PeerStatusExchange>) {
        self.inner.server.status_reports.add_exchange(exchange);
    }

    /// Sends a status report to the other members now, and returns when they have responded or timed out.
    pub fn exchange_status_now(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let ReplicaInner { raft, node_id: node, server: peer_server, peer_rpc: peers, env, .. } = &*self.inner;
            let raft = raft.clone();
            let peers = peers.clone();
            let clock = env.clock.clone();
            let reports = Arc::clone(&peer_server.status_reports);
            StatusReporter { raft, node_id: node.0, peer_rpc: peers, status_reports: reports, clock }.run_round().await;
        })
    }

    /// Subscribes to the wall-clock times that the other AZs returned in the last round of status reports. The value
    /// changes with each round.
    pub fn watch_peer_clocks(&self) -> watch::Receiver<Vec<PeerClockReading>> {
        self.inner.server.status_reports.peer_clock_times.subscribe()
    }

    fn membership_manager(&self) -> MembershipManager<'_> {
        let ReplicaInner { raft, node_id: node, server: peer_server, format_gate, peer_rpc: peers, env, .. } =
            &*self.inner;
        MembershipManager {
            raft,
            leader_ops: &peer_server.leader_ops,
            identity: format_gate.identity(node.0, peer_server.incarnation, env.clock.machine_time()),
            peer_rpc: peers,
            format_version: format_gate.store.format_version().max(format_gate.machine.floor_format()),
            machine: &*format_gate.machine,
            env,
        }
    }

    /// Stops this replica. All acknowledged commands stay durable.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.stop_token.cancel();
            if let Err(error) = self.inner.raft.shutdown().await {
                tracing::error!(%error, "consensus did not stop cleanly");
            }
        })
    }
}
