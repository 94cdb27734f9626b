//! Asks the routers and the control plane where accounts are routed, and saves the results.

use super::{checkpoint::AwaitedCheckpoint, confirmation::Confirmation, known::KnownRoutes, spawn};
use crate::config::Config;
use bulkhead_cell_index::{
    gate::{Gate, Routing},
    holdings,
    index::IndexHandle,
    keys,
};
use bulkhead_cell_limits::endpoint::{
    DISCOVERY_INTERVAL, DISCOVERY_RETRY, DISCOVERY_TIMEOUT, LOOKUP_ACCOUNTS_MAX, LOOKUP_HEDGE, LOOKUP_ROUTERS_MAX,
    LOOKUP_TIMEOUT,
};
use bulkhead_model::{
    AccountId, CellId, Epoch, NodeId,
    api::endpoint::{CellRoutes, LOOKUP_PATH, RouteLookup},
};
use bulkhead_service::{
    Env,
    client::{Client, ClientError, Endpoints},
    tls::Wire,
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use http::Method;
use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

/// The best result of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    None,
    /// From a router that has lost contact with the control plane.
    Stale,
    Current,
}

/// A node's view of the fleet's routing.
pub struct Routes {
    pub known: watch::Sender<KnownRoutes>,
    /// See `super::confirmation`.
    pub(super) is_confirmed: AtomicBool,
    /// The node started without any account of a fleet. It needs no confirmation, and gives none before it has one.
    is_new: bool,
    checkpoint: AwaitedCheckpoint,
    env: Env,
    opened: Instant,
    cell: CellId,
    node: NodeId,
    data: PathBuf,
    client: Client,
    control_plane: Vec<SocketAddr>,
    configured_routers: Vec<SocketAddr>,
    /// The position of the router that is asked first. Starts at random to spread the nodes over the routers.
    first_router: AtomicUsize,
    /// The highest table version since this process started.
    version: AtomicU64,
    saved: Mutex<KnownRoutes>,
}

/// Every control plane that can confirm routes also stores notes in its cells.
fn is_in_fleet(index: &IndexHandle) -> bool {
    !matches!(keys::meta::notes().get(index.local().reader()), Ok(None))
}

impl Routing for Routes {
    fn is_confirmed(&self) -> bool {
        self.is_new || self.is_confirmed.load(Relaxed)
    }

    fn is_outdated(&self) -> bool {
        self.checkpoint.is_missing()
    }

    fn is_revoked(&self, account: AccountId, epoch: Epoch) -> bool {
        self.known.borrow().is_revoked(account, epoch)
    }
}

impl Routes {
    /// Starts to follow the routing, and returns the index with a gate that depends on it.
    pub async fn start(config: &Config, index: IndexHandle, wire: &Wire, env: &Env) -> (Arc<Self>, IndexHandle) {
        let routes = Arc::new(Self::open(config, &index, wire, env.clone()));
        if !routes.is_new {
            routes.checkpoint.refresh(&routes.client, &routes.control_plane).await;
            let confirmation = Confirmation::new(config, Arc::clone(&routes), index.clone(), wire);
            spawn(env, "route confirmation", confirmation.run(env.clock.clone()));
        }
        spawn(env, "route discovery", Arc::clone(&routes).discover(index.clone(), config.file.endpoint.is_some()));
        (Arc::clone(&routes), index.with_gate(Gate::new(routes)))
    }

    fn open(config: &Config, index: &IndexHandle, wire: &Wire, env: Env) -> Self {
        let configured_routers = config.file.endpoint.iter().flat_map(|options| options.routers.clone()).collect();
        let known = KnownRoutes::load(&config.file.data);
        Self {
            known: watch::Sender::new(known.clone()),
            is_confirmed: AtomicBool::new(false),
            is_new: !is_in_fleet(index),
            checkpoint: AwaitedCheckpoint::new(config, index.clone()),
            cell: config.file.cell.clone(),
            node: config.file.node,
            data: config.file.data.clone(),
            client: Client::new(Some(&config.control_plane_token), wire.client()),
            control_plane: config.file.control_plane.clone(),
            configured_routers,
            first_router: AtomicUsize::new(usize::try_from(env.rng.below(1 << 16)).unwrap_or(0)),
            version: AtomicU64::new(0),
            saved: Mutex::new(known),
            opened: env.clock.now(),
            env,
        }
    }

    /// The admin addresses of the routers.
    pub fn routers(&self) -> Vec<SocketAddr> {
        if self.configured_routers.is_empty() {
            return self.known.borrow().routers.clone();
        }
        self.configured_routers.clone()
    }

    fn preferred_routers(&self) -> Vec<SocketAddr> {
        let mut routers = self.routers();
        let first = self.first_router.load(Relaxed).checked_rem(routers.len()).unwrap_or(0);
        routers.rotate_left(first);
        routers
    }

    /// Returns the reason if no router responds.
    pub async fn test_routers(&self) -> Option<String> {
        let lookup = RouteLookup { cell: self.cell.clone(), accounts: Vec::new() };
        let is_overdue = self.env.clock.now() > self.opened + DISCOVERY_INTERVAL;
        let mut problem = is_overdue.then(|| "the control plane has not listed any router yet".to_owned());
        for router in self.preferred_routers() {
            problem = Some(format!("router {router}: {}", self.ask(router, &lookup).await.err()?));
        }
        problem
    }

    /// Updates the routes of `accounts` from the first server that has a current table, or else from the newest table.
    pub async fn look_up(&self, accounts: Vec<AccountId>) -> Reply {
        let lookup = RouteLookup { cell: self.cell.clone(), accounts };
        let seen = self.version.load(Relaxed).max(1);
        let replies = self.ask_in_turn(&lookup, seen).await;
        let usable = replies.into_iter().filter(|routes| routes.is_current || routes.version >= seen);
        let Some(routes) = usable.max_by_key(|routes| routes.version) else { return Reply::None };
        self.apply(&lookup, &routes).await;

        // A recovery may have expelled the node while it was down.
        let is_unlisted = !routes.nodes.is_empty() && routes.nodes.iter().all(|route| route.node != self.node);
        if is_unlisted && !self.is_confirmed() {
            return Reply::None;
        }
        if routes.is_current { Reply::Current } else { Reply::Stale }
    }

    /// Asks routers first, because their number grows with the fleet's traffic.
    async fn ask_in_turn(&self, lookup: &RouteLookup, seen: u64) -> Vec<CellRoutes> {
        let mut routers = self.preferred_routers();
        routers.truncate(LOOKUP_ROUTERS_MAX);
        let mut servers = routers.iter().chain(&self.control_plane);
        let clock = &self.env.clock;
        let mut pending = FuturesUnordered::new();
        let mut replies = Vec::new();
        let deadline = clock.now() + LOOKUP_TIMEOUT;
        let mut skipped = routers.len();
        while clock.now() < deadline {
            if let Some(&server) = servers.next() {
                pending.push(async move { (server, self.ask(server, lookup).await) });
            }
            match tokio::time::timeout_at(deadline.min(clock.now() + LOOKUP_HEDGE), pending.next()).await {
                Ok(Some((server, Ok(routes)))) if routes.is_current && routes.version >= seen => {
                    skipped = routers.iter().position(|router| *router == server).unwrap_or(skipped);
                    replies.push(routes);
                    break;
                }
                Ok(Some((_, Ok(routes)))) => replies.push(routes),
                Ok(Some((server, Err(error)))) => tracing::debug!(%server, %error, "a route lookup failed"),
                Ok(None) => break,
                Err(_slow) => {}
            }
        }
        self.first_router.fetch_add(skipped, Relaxed);
        replies
    }

    async fn ask(&self, server: SocketAddr, lookup: &RouteLookup) -> Result<CellRoutes, ClientError> {
        let call = || self.client.json(Method::POST, server, LOOKUP_PATH, Some(lookup), LOOKUP_TIMEOUT);
        match call().await {
            // The server may have closed the connection while this process was paused.
            Err(ClientError::Lost(_)) => call().await,
            result => result,
        }
    }

    async fn apply(&self, lookup: &RouteLookup, routes: &CellRoutes) {
        self.version.fetch_max(routes.version, Relaxed);
        self.change(|known| known.update(&lookup.accounts, routes, self.env.clock.now())).await;
    }

    /// Changes the routes and saves them. The next call retries a failed save.
    pub(super) async fn change(&self, change: impl FnOnce(&mut KnownRoutes)) {
        self.known.send_if_modified(|known| {
            let before = known.clone();
            change(known);
            *known != before
        });
        let mut saved = self.saved.lock().await;
        if *saved == *self.known.borrow() {
            return;
        }
        let known = self.known.borrow().clone();
        let data = self.data.clone();
        match self.env.tasks.blocking(move || known.save(&data).map(|()| known)).await {
            Ok(Ok(known)) => *saved = known,
            Ok(Err(error)) => tracing::error!(%error, "cannot save the endpoint's routes"),
            Err(error) => tracing::error!(%error, "saving the endpoint's routes did not finish"),
        }
    }

    /// Polls the control plane for the routers. After a start or a loss of contact, also checks the idle accounts.
    async fn discover(self: Arc<Self>, index: IndexHandle, has_endpoint: bool) {
        while !has_endpoint && !is_in_fleet(&index) {
            self.env.clock.pause(DISCOVERY_RETRY).await;
        }

        let control_plane = Endpoints::new(self.client.clone(), &self.control_plane);
        let mut swept = Reply::None;
        let mut last_round = self.env.clock.now();
        loop {
            let reply = match self.list_routers(&control_plane, &index).await {
                Ok(()) => Reply::Current,
                Err(error) => {
                    tracing::debug!(%error, "cannot get the list of routers; using the saved one");
                    self.look_up(Vec::new()).await
                }
            };
            if reply == Reply::Current && !self.is_new {
                self.checkpoint.refresh(&self.client, &self.control_plane).await;
            }

            let was_paused = self.env.clock.now() > last_round + DISCOVERY_INTERVAL * 2;
            swept = if was_paused { Reply::None } else { swept.min(reply) };
            if reply != Reply::None && index.replica().status().ready {
                match self.sweep(&index, reply > swept).await {
                    Ok(worst) => swept = worst.min(reply),
                    Err(error) => tracing::debug!(%error, "cannot check the routes of idle accounts; will retry"),
                }
            }
            last_round = self.env.clock.now();
            let is_urgent = !self.is_confirmed.load(Relaxed)
                || self.routers().is_empty()
                || (swept == Reply::None && reply != Reply::None);
            let pause = if is_urgent { DISCOVERY_RETRY } else { DISCOVERY_INTERVAL };
            self.env.clock.pause(pause / 2 + self.env.rng.jitter(pause)).await;
        }
    }

    async fn list_routers(&self, control_plane: &Endpoints, index: &IndexHandle) -> anyhow::Result<()> {
        if let Some(fleet) = index.local().fleet()? {
            self.client.join_fleet(fleet);
        }
        let lookup = RouteLookup { cell: self.cell.clone(), accounts: Vec::new() };
        let routes = control_plane.repeatable(Method::POST, LOOKUP_PATH, Some(&lookup), DISCOVERY_TIMEOUT).await?;
        self.apply(&lookup, &routes).await;
        Ok(())
    }

    /// Looks up all accounts or only the revoked ones, and forgets those that have left. Returns the worst reply.
    async fn sweep(&self, index: &IndexHandle, checks_all: bool) -> anyhow::Result<Reply> {
        let revoked: Vec<_> = self.known.borrow().revoked.keys().copied().collect();
        let mut worst = Reply::Current;
        if !checks_all && revoked.is_empty() {
            return Ok(worst);
        }
        let view = index.read(self.env.clock.now() + DISCOVERY_TIMEOUT).await?;
        let held = self.env.tasks.blocking(move || holdings::account_ids(view.reader())).await??;
        let (revoked, gone): (Vec<_>, Vec<_>) = revoked.into_iter().partition(|id| held.binary_search(id).is_ok());
        let accounts = if checks_all { held } else { revoked };
        for page in accounts.chunks(LOOKUP_ACCOUNTS_MAX) {
            worst = worst.min(self.look_up(page.to_vec()).await);
        }
        self.change(|known| {
            known.revoked.retain(|account, _| gone.binary_search(account).is_err());
            known.is_incomplete &= !(checks_all && worst == Reply::Current);
        })
        .await;
        self.is_confirmed.fetch_or(checks_all && worst == Reply::Current, Relaxed);
        Ok(worst)
    }
}
