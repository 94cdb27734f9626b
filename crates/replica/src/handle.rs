//! [`Replica`], the handle to one member of a group: form the group, propose, read, watch. Cheap to clone.
//!
//! Must not know what is stored.

use crate::{
    limits::{ELECTION_MAX, LEADER_PAUSE, RAFT_ENTRY_BYTES_MAX, SMALL_ENTRY_BYTES_MAX, STEP_DOWN_TIMEOUT},
    machine::{Machine, Observer},
    medium::{Backend, Medium},
    membership::{Membership, MembershipError, successors},
    memory::MemoryDisk,
    network,
    open::{self, Parts, SharedParts},
    propose::{Leader, leader},
    quorum::NO_QUORUM,
    reports::{ReportPart, Reporter},
    resources::Resources,
    slots::Slot,
    store::View,
    watch::status_of,
};
use bulkhead_model::{Az, NodeId, Timestamp, api::cell::Member};
use bulkhead_service::{Env, auth::Token, client::Client, tls::Wire};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver};
use std::{collections::BTreeMap, io, net::SocketAddr, path::PathBuf, sync::Arc};
use tokio::{
    sync::watch,
    time::{self, Instant},
};

/// The configuration of a replica.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// The data directory. Holds `log/`, `state/`, `checkpoints/` and `incoming/`.
    pub dir: PathBuf,
    pub node: NodeId,
    pub az: Az,
    /// The address at which this node serves its peers.
    pub peer: SocketAddr,
    /// RocksDB's block cache, bytes.
    pub cache_bytes: u64,
    pub resources: Resources,
    /// A checkpoint is taken, and the log purged, after this many bytes of log. Each entry since then takes about 100 bytes of memory.
    pub checkpoint_log_bytes: u64,
    /// The token that peers must present, and that this node presents to them. `None` admits every caller.
    pub peer_token: Option<Token>,
    /// How this node connects to its peers: plainly or with TLS. [`Replica::peer_api`] must be served the same way.
    pub wire: Wire,
}

/// Why a replica could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(pub String);

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was not executed and never will be: it is safe to propose it again.
    #[error("not executed: {0}")]
    NotExecuted(String),
    /// The command may have been executed, or may still be.
    #[error("outcome unknown: {0}")]
    Unknown(String),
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
pub struct FormError(pub String);

/// The group as this node knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Entries applied, counted from the beginning of the group.
    pub applied: u64,
    /// The nodes that hold a slot, with or without a vote; empty before the group is formed.
    pub members: Vec<Member>,
    /// The nodes that are joining: they follow the log, and have neither a slot nor a vote.
    pub learners: Vec<Member>,
    /// The members that vote.
    pub voters: Vec<NodeId>,
    /// The slot of each member. While a voter is replaced, the old and the new node have the same one.
    pub slots: BTreeMap<NodeId, Slot>,
    /// This node has caught up with what was committed before it started, and knows a leader.
    pub ready: bool,
    /// This node has lost its data or was expelled by a recovery. It takes no part and must be replaced.
    pub wiped: bool,
    /// Why consensus has stopped on this node, for example a disk error.
    pub failed: Option<String>,
}

/// The error of a node that must be replaced. Returned at once, because waiting for a leader would not help.
const WIPED: &str = "this node has lost its data";

/// One member of a group.
#[derive(Clone)]
pub struct Replica {
    pub(crate) parts: SharedParts,
}

// Large futures are boxed, so that they are compiled here once and not in every crate that awaits them.
impl Replica {
    /// Opens the state below `config.dir` (creating it when absent) and starts taking part in the group.
    ///
    /// # Errors
    /// When the directory cannot be read or holds another node's state.
    pub fn open(
        config: ReplicaConfig,
        machine: Arc<dyn Machine>,
        env: Env,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        let client = Client::new(config.peer_token.as_ref(), config.wire.client());
        Self::on(Backend { medium: Medium::Files, client }, config, machine, env)
    }

    /// As [`Replica::open`], for a simulation: state and log are on `disk`, `client` calls the peers. Checkpoints are still
    /// files below `config.dir`.
    ///
    /// # Errors
    /// As [`Replica::open`].
    pub fn open_simulated(
        config: ReplicaConfig,
        machine: Arc<dyn Machine>,
        env: Env,
        disk: &MemoryDisk,
        client: Client,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Self::on(Backend { medium: Medium::Memory(disk.clone()), client }, config, machine, env)
    }

    /// Boxed, so that the crates that poll this future do not compile all of consensus again.
    fn on(
        ground: Backend,
        config: ReplicaConfig,
        machine: Arc<dyn Machine>,
        env: Env,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        async move { Ok(Self { parts: SharedParts::new(open::open(config, machine, env, ground).await?) }) }.boxed()
    }

    /// The API for peers, to be served on `config.peer`. All routes are below `/raft/`.
    pub fn peer_api(&self) -> axum::Router {
        network::router(Arc::clone(&self.parts.served), self.parts.token.clone())
    }

    /// Forms the group with these voters, after each has reported its identity. Idempotent for the same members.
    ///
    /// # Errors
    /// When the group exists with other members, or this node is not among them.
    pub fn form<'a>(&'a self, members: &'a [Member]) -> BoxFuture<'a, Result<(), FormError>> {
        self.form_with_voters(members, members.len())
    }

    /// As [`Replica::form`], but only `voters` of the members vote, spread over the AZs. Call it on the first member,
    /// and after a failure on the leader. All members vote if each has its own AZ, or if one does not read slots.
    ///
    /// # Errors
    /// As [`Replica::form`], and when the members without a vote could not be added.
    pub fn form_with_voters<'a>(
        &'a self,
        members: &'a [Member],
        voters: usize,
    ) -> BoxFuture<'a, Result<(), FormError>> {
        Box::pin(async move { self.membership().form(members, voters).await })
    }

    /// Whether this node has ever been a member of a group.
    ///
    /// # Errors
    /// When consensus has stopped.
    pub fn is_formed(&self) -> BoxFuture<'_, Result<bool, FormError>> {
        Box::pin(async move { Ok(!self.membership().members_now().await?.members.is_empty()) })
    }

    /// Proposes `command`, through the leader if this node does not lead, and returns the machine's outcome.
    ///
    /// Waits while no leader is known, but fails within two seconds if the quorum is lost. Refuses at once a command in a format that not every member reads.
    ///
    /// # Errors
    /// [`ProposeError`] says whether the command may have been executed.
    #[tracing::instrument(name = "raft.propose", skip_all, fields(bytes = command.len()))]
    pub fn propose(&self, command: Bytes, deadline: Instant) -> BoxFuture<'_, Result<Bytes, ProposeError>> {
        Box::pin(async move {
            metrics::counter!("bulkhead_replica_proposals_total").increment(1);
            if self.parts.served.is_wiped() {
                return Err(ProposeError::NotExecuted(WIPED.into()));
            }
            let gate = &self.parts.gate;
            let allows_large = gate.machine.allows_large_commands(gate.machine.format_of(&command));
            let max = if allows_large { RAFT_ENTRY_BYTES_MAX } else { SMALL_ENTRY_BYTES_MAX };
            if command.len() > max {
                return Err(ProposeError::TooLarge { bytes: command.len(), max });
            }
            if let Some(why) = gate.refusal(&command) {
                return Err(ProposeError::NotExecuted(why));
            }
            self.parts.proposals.propose(command, deadline).await
        })
    }

    /// A linearizable view: it includes every command acknowledged before this call, on any node (`ReadIndex`, batched).
    ///
    /// # Errors
    /// When no leader confirms the index before `deadline`, or within two seconds if the quorum is lost.
    #[tracing::instrument(name = "raft.view", level = "debug", skip_all)]
    pub fn view(&self, deadline: Instant) -> BoxFuture<'_, Result<View, ReadError>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                view = self.confirmed_view(deadline) => view,
                () = self.parts.proposals.quorum.lost() => Err(ReadError(NO_QUORUM.into())),
            }
        })
    }

    async fn confirmed_view(&self, deadline: Instant) -> Result<View, ReadError> {
        let position = loop {
            if self.parts.served.is_wiped() {
                return Err(ReadError(WIPED.into()));
            }
            match self.parts.reads.confirmed(deadline).await {
                Ok(position) => break position,
                Err(why) if self.parts.env.clock.now() + LEADER_PAUSE >= deadline => return Err(ReadError(why)),
                Err(_) => self.parts.proposals.leader_change(deadline).await,
            }
        };
        let mut applied = self.parts.store.watch_applied();
        let reached = applied.wait_for(|applied| *applied >= position);
        match time::timeout_at(deadline, reached).await.map(|reached| reached.map(drop)) {
            Ok(Ok(())) => Ok(self.local_view()),
            Ok(Err(_)) => Err(ReadError("this node is stopping".into())),
            Err(_) => Err(ReadError(format!("entry {position} is not applied here yet"))),
        }
    }

    /// Whether the quorum is lost: no majority of the voters responds, so reads and proposals fail, even if [`Replica::status`] names a leader.
    pub fn lacks_quorum(&self) -> bool {
        self.parts.proposals.quorum.is_lost()
    }

    /// Resolves when the quorum is lost, so that work that needs other nodes can stop waiting for them.
    pub async fn quorum_lost(&self) {
        self.parts.proposals.quorum.lost().await;
    }

    /// Reports every later change of this node's state to `observer`.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        self.parts.store.observers.write().push(observer);
    }

    /// The state as this node has it now, possibly behind the group.
    pub fn local_view(&self) -> View {
        self.parts.store.view()
    }

    /// The size of the state store's write-ahead log, which the next start has to flush. Blocks.
    ///
    /// # Errors
    /// When the store's directory cannot be listed.
    pub fn state_wal_bytes(&self) -> io::Result<u64> {
        self.parts.store.database().wal_bytes()
    }

    /// Empties that log by flushing the memtables. Blocks until no compaction is due.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn flush_state(&self) -> io::Result<()> {
        self.parts.store.database().settle().map_err(io::Error::other)
    }

    /// What this node knows of the group.
    pub fn status(&self) -> Status {
        let recovered = self.parts.status.borrow().ready;
        let now = self.parts.raft.metrics().borrow_watched().clone();
        status_of(&now, recovered, self.parts.served.is_wiped())
    }

    /// Subscribes to the log position that local views include.
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.parts.store.watch_applied()
    }

    /// Subscribes to the status.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.parts.status.clone()
    }

    /// Resolves when consensus has stopped on this node or its state is to be rebuilt, and returns
    /// the reason. The process must then exit and start again from what is on stable storage.
    pub async fn ended(&self) -> String {
        let mut status = self.watch();
        let failure = async move { status.wait_for(|status| status.failed.is_some()).await.ok()?.failed.clone() };
        // The caller is usually the main thread. Waiting in a task avoids waking that thread for every status change.
        let ended = self.parts.restart.run_until_cancelled(self.parts.env.tasks.driven(failure)).await;
        let Some(ended) = ended else { return "the index is damaged, and will be rebuilt at the next start".into() };
        ended.ok().flatten().unwrap_or_else(|| "this node is stopping".into())
    }

    /// The damage that was found in this node's state, until the state is rebuilt.
    pub fn damage(&self) -> Option<String> {
        self.parts.store.damage()
    }

    /// Waits until this node is ready to serve. Returns whether it is by `deadline`.
    pub async fn wait_ready(&self, deadline: Instant) -> bool {
        let mut status = self.watch();
        matches!(time::timeout_at(deadline, status.wait_for(|status| status.ready)).await, Ok(Ok(_)))
    }

    /// While the quorum is lost: what this node waits for, and what an operator can do. Otherwise `None`.
    pub fn waits_for_majority(&self) -> Option<String> {
        if !self.lacks_quorum() {
            return None;
        }
        let voters: Vec<_> = self.status().voters.iter().map(ToString::to_string).collect();
        Some(format!("a majority of nodes {} to be reachable; start the nodes that are down", voters.join(", ")))
    }

    /// Whether this node takes itself for the leader. One that is cut off may be wrong: see [`Replica::holds_lead`].
    pub fn is_leader(&self) -> bool {
        matches!(leader(&self.parts.raft, self.parts.node.0), Leader::This)
    }

    /// Whether this node leads, has not begun to hand over, and heard from a majority within [`ELECTION_MAX`], so that no other node can have been elected
    /// since, unless a follower restarted meanwhile. Work that must not run on two nodes at once runs only while this is true.
    pub fn holds_lead(&self) -> bool {
        let metrics = self.parts.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_alone = metrics.membership_config.membership().voter_ids().count() == 1;
        let is_followed = metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < ELECTION_MAX);
        let leads =
            metrics.current_leader == Some(self.parts.node.0) && self.parts.peers.keeps_lead(metrics.current_term);
        leads && (is_alone || is_followed)
    }

    /// Syncs of the log since it was opened. Concurrent proposals share one.
    pub fn log_syncs(&self) -> u64 {
        self.parts.log.syncs()
    }

    /// Adds a learner: a member without a vote. Returns when the change is committed; the node catches up afterwards. Idempotent. Only on the leader.
    ///
    /// # Errors
    /// When this node does not lead, another change is under way, or the new node does not respond or cannot read the group's format.
    pub fn add_learner<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<(), MembershipError>> {
        Box::pin(async move { self.membership().add_learner(member).await })
    }

    /// Makes exactly these nodes the members; each must be in the group already, and all others leave it. In a group
    /// with [slots](Slot), a new node inherits the slot of the node that it replaces, and votes only if that node did.
    /// If the leader is to leave, it hands over and returns an error: call the next leader. Idempotent.
    ///
    /// # Errors
    /// When this node does not lead, a node is not in the group, a slot would be empty, or another change is under way.
    pub fn set_voters<'a>(&'a self, voters: &'a [NodeId]) -> BoxFuture<'a, Result<(), MembershipError>> {
        Box::pin(async move { self.membership().set_voters(voters).await })
    }

    /// Hands leadership over to `to`, if this node leads. Returns at once; watch the status.
    ///
    /// # Errors
    /// When consensus has stopped.
    pub fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move { self.membership().transfer_leader(to).await })
    }

    /// Hands leadership to a voter that has all committed entries, if this node leads, so that its stop costs no election. Returns when another node leads,
    /// or after [`STEP_DOWN_TIMEOUT`].
    pub async fn step_down(&self) {
        let handed_over = async {
            let mut next = None;
            while self.is_leader() && self.status().voters.len() > 1 {
                if next.is_none() {
                    next = successors(&self.parts.raft.metrics().borrow_watched()).first().copied();
                    if let Some(next) = next {
                        self.transfer_leader(NodeId(next)).await?;
                    }
                }
                time::sleep(LEADER_PAUSE).await;
            }
            Ok::<_, MembershipError>(())
        };
        match time::timeout(STEP_DOWN_TIMEOUT, handed_over).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::info!(%error, "leadership was not handed over"),
            Err(_) => tracing::info!("no other node has taken over leadership"),
        }
    }

    /// The group's format version, as applied on this node. Commands in newer formats are refused.
    pub fn version(&self) -> u8 {
        self.parts.store.version()
    }

    /// Digests of what the latest blocks of entries have changed, by the last index of each. Replicas that differ in one have diverged.
    pub fn digests(&self) -> BTreeMap<u64, u64> {
        self.parts.store.digests.lock().complete()
    }

    /// Adds a part to what this node and the others report to each other once a second. To be called before [`Replica::peer_api`].
    pub fn report(&self, part: Arc<dyn ReportPart>) {
        self.parts.served.reports.add(part);
    }

    /// Reports to the other members now, and returns when they have answered or their time is up.
    pub fn report_now(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Parts { raft, node, served, peers, env, .. } = &*self.parts;
            let raft = raft.clone();
            let peers = peers.clone();
            let clock = env.clock.clone();
            let reports = Arc::clone(&served.reports);
            Reporter { raft, node: node.0, peers, reports, clock }.round().await;
        })
    }

    /// The wall clocks of the other members that have answered in the last round of reports. Changes with each round.
    pub fn clocks(&self) -> watch::Receiver<Vec<Timestamp>> {
        self.parts.served.reports.clocks.subscribe()
    }

    fn membership(&self) -> Membership<'_> {
        let Parts { raft, node, served, gate, peers, env, .. } = &*self.parts;
        Membership {
            raft,
            identity: gate.identity(node.0, served.life, env.clock.machine()),
            peers,
            version: gate.store.version(),
            machine: &*gate.machine,
            env,
        }
    }

    /// Stops taking part; everything acknowledged stays durable.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.parts.stop.cancel();
            if let Err(error) = self.parts.raft.shutdown().await {
                tracing::error!(%error, "consensus did not stop cleanly");
            }
        })
    }
}
