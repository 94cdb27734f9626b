//! Client for the cells' admin APIs. Every call is idempotent, so it can be retried on another node.
//!
//! Secrets pass through this client but are never stored or logged.

mod accounts;
mod cell_recovery;
pub mod damage;
pub mod disks;
mod endpoint_status;
mod expelled;
mod moves;
mod recovery;
mod restrictions;
pub mod summary;
#[cfg(test)]
mod tests;
pub mod tickets;

use crate::{
    directory::{Directory, DirectoryError, read},
    limits::{CELL_CALL_DEADLINE, LOCK_SEARCH, NODES_ASKED_AT_ONCE, POLL_PAUSE, REQUEST_DEADLINE},
    provision::tokens::{TokenError, Tokens},
};
use bulkhead_api::{CellLoad, CellNode, CellNodeJobs, CellNodeLoad, NodeQuarantine};
use bulkhead_model::api::control_plane::{CheckDestination, DestinationChecked};
use bulkhead_model::{
    AccountId, CellId, Epoch, FleetId, NodeId, RequestId, Timestamp,
    api::{
        audit::{FindChanges, FoundChanges},
        cell::{
            AccessExplained, AccountLocks, AccountPurge, AccountUsage, CellLifecycle, ChangeUsers, ClaimSettled,
            ExplainAccess, FindLocks, Form, HeldAccount, HeldBucket, JoinFleet, Member, NodeJobs, NodeLoad,
            NodeReplica, NodeStatus, SettleClaim, User, UserChange, UsersChanged, Voters,
        },
        error::OTHER_FLEET,
        usage::{AskUsage, UsedAccount},
    },
};
use bulkhead_service::{
    Env,
    client::{Client, ClientError},
    tls::Wire,
};
use disks::Answer;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, select_ok},
    stream::FuturesUnordered,
};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::HashMap, net::SocketAddr, sync::Arc};

/// Why a call to a cell failed.
#[derive(Debug, thiserror::Error)]
pub enum CellError {
    /// The call was not executed.
    #[error("cell {cell} cannot be reached: {why}")]
    Unreachable { cell: CellId, why: String },
    /// The call was not executed: a certificate was refused.
    #[error("cell {cell} cannot be reached: {why}")]
    Untrusted { cell: CellId, why: String },
    /// The call may have been executed, or may still be.
    #[error("cell {cell} did not confirm in time: {why}")]
    Unknown {
        cell: CellId,
        why: String,
        /// No node responded at all.
        silent: bool,
    },
    /// The cell refused the call; repeating it would not help.
    #[error("cell {cell} refused: {why}")]
    Refused {
        cell: CellId,
        status: StatusCode,
        /// The code of [`bulkhead_model::api::error::ApiError`].
        code: String,
        why: String,
    },
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("cannot get the cell's admin token: {0}")]
    Token(#[from] TokenError),
}

impl CellError {
    /// Whether the cell belongs to another fleet.
    pub fn is_of_another_fleet(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if code == OTHER_FLEET)
    }

    /// The cell, if the error is that it did not answer.
    pub fn silent_cell(&self) -> Option<&CellId> {
        match self {
            Self::Unreachable { cell, .. }
            | Self::Untrusted { cell, .. }
            | Self::Unknown { cell, silent: true, .. } => Some(cell),
            Self::Unknown { .. } | Self::Refused { .. } | Self::Directory(_) | Self::Token(_) => None,
        }
    }
}

/// When a cell was created, and the fleet in whose name it is called.
type Identity = (Timestamp, Option<FleetId>);

/// Client for all cells. Cheap to clone.
#[derive(Clone)]
pub struct Cells {
    directory: Directory,
    tokens: Tokens,
    wire: Wire,
    env: Env,
    /// One client for each cell, with the creation time of the cell: another control-plane node may have removed the cell and created one with the same name
    /// and another token.
    clients: Arc<Mutex<HashMap<CellId, (Identity, Client)>>>,
    /// The node of each cell that answered last. It is tried first, because each call to a hanging node costs a full timeout.
    answered: Arc<Mutex<HashMap<CellId, SocketAddr>>>,
    /// Permits for asking nodes that are missing from a summary.
    direct: Arc<tokio::sync::Semaphore>,
    keys: Arc<Mutex<HashMap<CellId, tickets::CachedKeys>>>,
}

impl Cells {
    /// Takes the nodes from the directory and the tokens from the provisioner, and calls over `wire`.
    pub fn new(directory: Directory, tokens: Tokens, wire: Wire, env: Env) -> Self {
        Self {
            directory,
            tokens,
            wire,
            env,
            clients: Arc::default(),
            direct: Arc::new(tokio::sync::Semaphore::new(NODES_ASKED_AT_ONCE)),
            answered: Arc::default(),
            keys: Arc::default(),
        }
    }

    /// Fetches a cell's admin token for later calls, unless it is cached.
    pub async fn fetch_token(&self, cell: &CellId) -> Result<(), CellError> {
        self.client(cell).await.map(drop)
    }

    /// A client for the nodes' S3 listeners. Its requests are signed instead of carrying a token.
    pub fn s3_client(&self) -> Client {
        Client::new(None, self.wire.client())
    }

    /// Removes what is cached about a deleted cell.
    pub fn forget(&self, cell: &CellId) {
        self.clients.lock().remove(cell);
        self.answered.lock().remove(cell);
        self.keys.lock().remove(cell);
    }

    /// Has the cell delete what a suspended account holds. To be repeated until nothing is left.
    ///
    /// # Errors
    /// [`CellError`] says whether the call may have been executed. The same holds for all calls below.
    pub async fn purge(&self, cell: &CellId, account: AccountId, epoch: Epoch) -> Result<AccountPurge, CellError> {
        let path = format!("/admin/v1/accounts/{account}/purge?epoch={epoch}");
        self.on_any_node(cell, Method::POST, &path, None::<&()>).await
    }

    /// What an account holds.
    pub async fn usage(&self, cell: &CellId, account: AccountId) -> Result<AccountUsage, CellError> {
        self.on_any_node(cell, Method::GET, &format!("/admin/v1/accounts/{account}"), None::<&()>).await
    }

    /// What an account has used over time.
    pub async fn used_by(&self, cell: &CellId, account: AccountId, ask: &AskUsage) -> Result<UsedAccount, CellError> {
        self.on_any_node(cell, Method::POST, &format!("/admin/v1/accounts/{account}/usage"), Some(ask)).await
    }

    /// What the accounts of a cell have used, some at a time.
    pub async fn used_by_all(
        &self,
        cell: &CellId,
        after: Option<AccountId>,
        ask: &AskUsage,
    ) -> Result<Vec<UsedAccount>, CellError> {
        let after = after.map(|after| format!("?after={after}")).unwrap_or_default();
        self.on_any_node(cell, Method::POST, &format!("/admin/v1/usage{after}"), Some(ask)).await
    }

    pub async fn check_destination(
        &self,
        cell: &CellId,
        body: &CheckDestination,
    ) -> Result<DestinationChecked, CellError> {
        self.on_any_node(cell, Method::POST, "/admin/v1/destinations/check", Some(body)).await
    }

    /// Asks whether a claim led to a bucket. If not, the cell fences the claim.
    pub async fn settle_claim(&self, cell: &CellId, body: &SettleClaim) -> Result<ClaimSettled, CellError> {
        self.on_any_node(cell, Method::POST, "/admin/v1/claims/settle", Some(body)).await
    }

    /// Makes the cell a member of the fleet. Refused by a cell of another one. All nodes are asked at once.
    pub async fn join_fleet(&self, cell: &CellId, fleet: FleetId) -> Result<(), CellError> {
        self.on_first_node(cell, Method::PUT, "/admin/v1/fleet", Some(JoinFleet { fleet })).await
    }

    /// The first accounts that the cell of this node holds.
    pub async fn accounts_at(&self, cell: &CellId, node: SocketAddr) -> Result<Vec<HeldAccount>, CellError> {
        self.on_node(cell, node, Method::GET, "/admin/v1/holdings/accounts", None::<&()>).await
    }

    /// The accounts that the cell holds, in the order of their ids.
    pub async fn held_accounts(&self, cell: &CellId) -> Result<Vec<HeldAccount>, CellError> {
        self.pages(cell, "accounts", |held: &HeldAccount| held.account.to_string()).await
    }

    /// The buckets that the cell holds, in the order of their names.
    pub async fn held_buckets(&self, cell: &CellId) -> Result<Vec<HeldBucket>, CellError> {
        self.pages(cell, "buckets", |held: &HeldBucket| held.bucket.clone()).await
    }

    /// All pages of a list of what the cell holds. An empty page is the last.
    async fn pages<T: DeserializeOwned>(
        &self,
        cell: &CellId,
        list: &str,
        name: fn(&T) -> String,
    ) -> Result<Vec<T>, CellError> {
        let mut all = Vec::new();
        let mut after = String::new();
        loop {
            let path = format!("/admin/v1/holdings/{list}{after}");
            let page: Vec<T> = self.on_any_node(cell, Method::GET, &path, None::<&()>).await?;
            let Some(last) = page.last() else { return Ok(all) };
            after = format!("?after={}", name(last));
            all.extend(page);
        }
    }

    /// What lifecycle rules did in the cell's buckets.
    pub async fn lifecycle(&self, cell: &CellId) -> Result<CellLifecycle, CellError> {
        self.on_any_node(cell, Method::GET, "/admin/v1/lifecycle", None::<&()>).await
    }

    /// Searches all versions of an account for locks. `next` of the result is set if the search did not end within [`LOCK_SEARCH`].
    pub async fn all_locks(&self, cell: &CellId, account: AccountId) -> Result<AccountLocks, CellError> {
        let deadline = self.env.clock.now() + LOCK_SEARCH;
        let mut found = AccountLocks::default();
        loop {
            let body = FindLocks { after: found.next.take() };
            let page = match self.of_account(cell, account, (Method::POST, "locks"), Some(&body)).await {
                // A build without this call has no object lock.
                Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => AccountLocks::default(),
                page => page?,
            };
            found = found.and(page);
            if found.next.is_none() || self.env.clock.now() >= deadline {
                return Ok(found);
            }
        }
    }

    /// Whether a request in the name of an account, or on one of its buckets, would be allowed.
    pub async fn explain_access(
        &self,
        cell: &CellId,
        account: AccountId,
        body: &ExplainAccess,
    ) -> Result<AccessExplained, CellError> {
        self.on_any_node(cell, Method::POST, &format!("/admin/v1/accounts/{account}/access"), Some(body)).await
    }

    /// A call below the path of an account, which may be repeated.
    pub async fn of_account<Q: Serialize, A: DeserializeOwned>(
        &self,
        cell: &CellId,
        account: AccountId,
        (method, path): (Method, &str),
        body: Option<&Q>,
    ) -> Result<A, CellError> {
        self.on_any_node(cell, method, &format!("/admin/v1/accounts/{account}/{path}"), body).await
    }

    /// The users of an account.
    pub async fn users(&self, cell: &CellId, account: AccountId) -> Result<Vec<User>, CellError> {
        self.on_any_node(cell, Method::GET, &format!("/admin/v1/accounts/{account}/users"), None::<&()>).await
    }

    /// Changes the users of an account. However many nodes are called, it happens once.
    pub async fn change_users(
        &self,
        cell: &CellId,
        account: AccountId,
        change: UserChange,
    ) -> Result<UsersChanged, CellError> {
        let body = ChangeUsers { request: RequestId(self.env.rng.u128()), change };
        self.on_any_node(cell, Method::POST, &format!("/admin/v1/accounts/{account}/users"), Some(&body)).await
    }

    /// Forms the cell's Raft group through one node.
    pub async fn form(&self, cell: &CellId, node: SocketAddr, body: &Form) -> Result<(), CellError> {
        self.on_node(cell, node, Method::POST, "/admin/v1/form", Some(body)).await
    }

    /// Adds a learner through the leader.
    pub async fn add_member(&self, cell: &CellId, leader: SocketAddr, body: &Member) -> Result<(), CellError> {
        self.on_node(cell, leader, Method::POST, "/admin/v1/members", Some(body)).await
    }

    /// Replaces the voters, through the leader.
    pub async fn set_voters(&self, cell: &CellId, leader: SocketAddr, body: &Voters) -> Result<(), CellError> {
        self.on_node(cell, leader, Method::PUT, "/admin/v1/voters", Some(body)).await
    }

    /// One node's view of itself and its cell.
    pub async fn status(&self, cell: &CellId, node: SocketAddr) -> Result<NodeStatus, CellError> {
        self.on_node(cell, node, Method::GET, "/admin/v1/status", None::<&()>).await
    }

    /// Checks that a cell serves requests: one of its nodes must complete a read that needs a majority. All nodes are asked at once.
    ///
    /// # Errors
    /// The error of one of the nodes.
    pub async fn serves(&self, cell: &CellId) -> Result<(), CellError> {
        let client = self.client(cell).await?;
        let nodes = self.nodes(cell)?;
        if nodes.is_empty() {
            return Err(CellError::Unreachable { cell: cell.clone(), why: "it has no nodes".into() });
        }
        let ask = |node: CellNode| {
            let client = client.clone();
            let cell = cell.clone();
            let read = async move {
                let path = format!("/admin/v1/accounts/{}", AccountId::FIRST);
                let read = client.json::<(), AccountUsage>(Method::GET, node.admin, &path, None, CELL_CALL_DEADLINE);
                match read.await.map_err(|error| cell_error(&cell, error)) {
                    // "No such account" proves the read too.
                    Ok(_) | Err(CellError::Refused { .. }) => Ok(()),
                    Err(error) => Err(error),
                }
            };
            read.boxed()
        };
        select_ok(nodes.into_iter().map(ask)).await.map(|((), _)| ())
    }

    /// Storage figures of all nodes of a cell. A node that does not answer is included with its error.
    pub async fn storage(&self, cell: &CellId, nodes: &[CellNode]) -> Result<Vec<Answer>, CellError> {
        let answers = self.on_all_nodes(cell, nodes, "/admin/v1/storage").await?;
        Ok(answers.into_iter().map(|(node, storage)| Answer { node, storage }).collect())
    }

    /// The format and the digests of each node's index. Older builds do not name them.
    pub async fn replicas(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
    ) -> Result<Vec<(NodeId, Result<NodeReplica, String>)>, CellError> {
        self.on_all_nodes(cell, nodes, "/admin/v1/replica").await
    }

    /// The newest format that a node of the cell writes; `None` if its build is too old to report one.
    pub async fn index_format(&self, cell: &CellId, nodes: &[CellNode]) -> Result<Option<u8>, CellError> {
        let formats = self.replicas(cell, nodes).await?.into_iter().filter_map(|(_, one)| Some(one.ok()?.format));
        if let Some(format) = formats.max() {
            return Ok(Some(format));
        }
        match self.on_first_node(cell, Method::GET, "/admin/v1/replica", None::<()>).await {
            Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            answer => answer.map(|replica: NodeReplica| Some(replica.format)),
        }
    }

    /// Load of all nodes of a cell. A node that does not answer is included with its error.
    pub async fn load(&self, cell: &CellId, nodes: &[CellNode]) -> Result<CellLoad, CellError> {
        let answers = self.on_all_nodes::<NodeLoad>(cell, nodes, "/admin/v1/load").await?.into_iter();
        let shown = answers.map(|(node, load)| {
            let (load, unreachable) = parted(load);
            CellNodeLoad { node, load, unreachable }
        });
        Ok(CellLoad { nodes: shown.collect() })
    }

    /// Background jobs of all nodes of a cell. A node that does not answer is included with its error.
    pub async fn jobs(&self, cell: &CellId, nodes: &[CellNode]) -> Result<Vec<CellNodeJobs>, CellError> {
        let answers = self.on_all_nodes::<NodeJobs>(cell, nodes, "/admin/v1/jobs").await?.into_iter();
        let shown = answers.map(|(node, jobs)| {
            let (jobs, unreachable) = parted(jobs);
            CellNodeJobs { node, jobs, unreachable }
        });
        Ok(shown.collect())
    }

    /// Searches the journals of all nodes of a cell. A node that does not answer is a gap.
    pub async fn changes(&self, cell: &CellId, wanted: &FindChanges) -> Result<FoundChanges, CellError> {
        let client = self.client(cell).await?;
        let nodes = self.nodes(cell)?;
        let asked = nodes
            .iter()
            .map(|node| client.json(Method::POST, node.admin, "/admin/v1/changes", Some(wanted), CELL_CALL_DEADLINE));
        let answers = futures::future::join_all(asked).await;
        let mut all = FoundChanges::default();
        for (node, answer) in nodes.iter().zip(answers) {
            match answer {
                Ok(found) => all.merge(found),
                Err(error) => all.gaps.push(format!("node {cell}-{} was not searched: {error}", node.node)),
            }
        }
        Ok(all)
    }

    /// Request shapes that each node of a cell refuses because they crashed nodes.
    pub async fn quarantine(&self, cell: &CellId, nodes: &[CellNode]) -> Result<Vec<NodeQuarantine>, CellError> {
        let answers = self.on_all_nodes::<Vec<_>>(cell, nodes, "/admin/v1/quarantine").await?.into_iter();
        let shown = answers.map(|(node, refused)| {
            let (refused, unreachable) = parted(refused);
            NodeQuarantine { node, refused: refused.unwrap_or_default(), unreachable }
        });
        Ok(shown.collect())
    }

    /// Asks all nodes at once. Returns the answer of each, or why it has none.
    async fn on_all_nodes<A: DeserializeOwned>(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
        path: &str,
    ) -> Result<Vec<(NodeId, Result<A, String>)>, CellError> {
        // A requested or retired cell has no nodes, and may have no admin token.
        if nodes.is_empty() {
            return Ok(Vec::new());
        }
        let client = self.client(cell).await?;
        let asked = nodes.iter().map(async |node| {
            let answer = client.json::<(), A>(Method::GET, node.admin, path, None, CELL_CALL_DEADLINE).await;
            (node.node, answer.map_err(|error| error.to_string()))
        });
        Ok(futures::future::join_all(asked).await)
    }

    /// Makes a node accept a request shape again; the node tells the others.
    pub async fn lift(&self, cell: &CellId, node: SocketAddr, shape: &str) -> Result<(), CellError> {
        self.on_node(cell, node, Method::DELETE, &format!("/admin/v1/quarantine/{shape}"), None::<&()>).await
    }

    async fn client(&self, cell: &CellId) -> Result<Client, CellError> {
        let created = self.directory.cell_created(cell)?.unwrap_or_default();
        let fleet = read::fleet(&self.directory.local_view()).map_err(DirectoryError::from)?.map(|fleet| fleet.id);
        if let Some((of, client)) = self.clients.lock().get(cell)
            && *of == (created, fleet)
        {
            return Ok(client.clone());
        }
        let mut client = Client::new(Some(&self.tokens.admin_of(cell).await?), self.wire.client());
        if let Some(fleet) = fleet {
            client = client.of_fleet(fleet);
        }
        self.clients.lock().insert(cell.clone(), ((created, fleet), client.clone()));
        Ok(client)
    }

    fn nodes(&self, cell: &CellId) -> Result<Vec<CellNode>, CellError> {
        let record = read::cell(&self.directory.local_view(), cell).map_err(DirectoryError::from)?;
        let nodes = match self.returned_nodes(cell)? {
            Some(returned) => returned,
            None => self.without_expelled(cell, record.map(|record| record.nodes).unwrap_or_default())?,
        };
        Ok(answered_first(nodes, self.answered.lock().get(cell).copied()))
    }

    /// A majority of expelled nodes would answer from the old index until they are told.
    pub fn without_expelled(&self, cell: &CellId, mut nodes: Vec<CellNode>) -> Result<Vec<CellNode>, DirectoryError> {
        let restrictions = read::restrictions(&self.directory.local_view(), None)?;
        nodes.retain(|node| !restrictions.is_expelled(cell, node.node));
        Ok(nodes)
    }

    /// Calls one node, once.
    async fn on_node<Q: Serialize, A: DeserializeOwned>(
        &self,
        cell: &CellId,
        node: SocketAddr,
        method: Method,
        path: &str,
        body: Option<&Q>,
    ) -> Result<A, CellError> {
        let client = self.client(cell).await?;
        client.json(method, node, path, body, CELL_CALL_DEADLINE).await.map_err(|error| cell_error(cell, error))
    }

    /// Calls all nodes at once, and returns the first success.
    async fn on_first_node<Q, A>(
        &self,
        cell: &CellId,
        method: Method,
        path: &'static str,
        body: Option<Q>,
    ) -> Result<A, CellError>
    where
        Q: Serialize + Clone + Send + Sync,
        A: DeserializeOwned + Send,
    {
        let client = self.client(cell).await?;
        let nodes = self.nodes(cell)?;
        let ask = |node: CellNode| {
            let client = client.clone();
            let method = method.clone();
            let body = body.clone();
            async move { client.json(method, node.admin, path, body.as_ref(), CELL_CALL_DEADLINE).await }.boxed()
        };
        first_success(cell, nodes.into_iter().map(ask).collect()).await
    }

    /// Calls one node after the other until one answers or the deadline passes.
    async fn on_any_node<Q, A>(
        &self,
        cell: &CellId,
        method: Method,
        path: &str,
        body: Option<&Q>,
    ) -> Result<A, CellError>
    where
        Q: Serialize + ?Sized,
        A: DeserializeOwned,
    {
        let client = self.client(cell).await?;
        let nodes = self.nodes(cell)?;
        let deadline = self.env.clock.now() + REQUEST_DEADLINE;
        let mut last = CellError::Unreachable { cell: cell.clone(), why: "it has no nodes".into() };
        let mut maybe_executed = false;
        while self.env.clock.now() < deadline && !nodes.is_empty() {
            for node in &nodes {
                let patience = CELL_CALL_DEADLINE.min(deadline.saturating_duration_since(self.env.clock.now()));
                match client.json(method.clone(), node.admin, path, body, patience).await {
                    Ok(answer) => {
                        self.answered.lock().insert(cell.clone(), node.admin);
                        return Ok(answer);
                    }
                    Err(error) => last = cell_error(cell, error),
                }
                match &last {
                    CellError::Unreachable { .. } | CellError::Untrusted { .. } => {}
                    CellError::Unknown { .. } => maybe_executed = true,
                    CellError::Refused { .. } | CellError::Directory(_) | CellError::Token(_) => return Err(last),
                }
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        Err(match last {
            // An earlier attempt may still be executed, even if the last one was certainly not.
            CellError::Unreachable { cell, why } | CellError::Untrusted { cell, why } if maybe_executed => {
                CellError::Unknown { cell, why, silent: true }
            }
            other => other,
        })
    }
}

/// If all calls fail, a refusal is preferred to the silence of another node.
async fn first_success<A>(
    cell: &CellId,
    mut answers: FuturesUnordered<BoxFuture<'_, Result<A, ClientError>>>,
) -> Result<A, CellError> {
    let mut failure = CellError::Unreachable { cell: cell.clone(), why: "it has no nodes".into() };
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) => return Ok(answer),
            Err(_) if matches!(failure, CellError::Refused { .. }) => {}
            Err(error) => failure = cell_error(cell, error),
        }
    }
    Err(failure)
}

/// An answer, or else why there is none.
fn parted<A>(answer: Result<A, String>) -> (Option<A>, Option<String>) {
    match answer {
        Ok(answer) => (Some(answer), None),
        Err(why) => (None, Some(why)),
    }
}

/// The order in which nodes are called: first the one that answered last, then the others.
fn answered_first(mut nodes: Vec<CellNode>, answered: Option<SocketAddr>) -> Vec<CellNode> {
    nodes.sort_by_key(|node| Some(node.admin) != answered);
    nodes
}

/// Classifies a failed call. After a `5xx` the call may have been executed; any other status is the cell's decision.
fn cell_error(cell: &CellId, error: ClientError) -> CellError {
    let cell = cell.clone();
    let why = error.to_string();
    match error {
        ClientError::Unusable(_) | ClientError::Unreachable(_) => CellError::Unreachable { cell, why },
        ClientError::Untrusted(why) => CellError::Untrusted { cell, why },
        ClientError::Lost(_) | ClientError::TimedOut(_) => CellError::Unknown { cell, why, silent: true },
        ClientError::Malformed(_) => CellError::Unknown { cell, why, silent: false },
        ClientError::Refused { status, .. } if status.is_server_error() => {
            CellError::Unknown { cell, why, silent: false }
        }
        ClientError::Refused { status, error } => {
            CellError::Refused { cell, status, code: error.code, why: error.message }
        }
    }
}
