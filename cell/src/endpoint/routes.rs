//! Queries the routers and the control plane for the routes of accounts, and saves the results.

use super::{
    freshness_marker::RequiredFreshnessMarker, known_routes::KnownRoutes, route_confirmation::RouteConfirmer,
    spawn_until_stopped,
};
use crate::config::Config;
use bulkhead_cell_index::{
    index::IndexHandle,
    inventory, keys,
    ownership_gate::{FleetRouting, OwnershipGate},
};
use bulkhead_cell_limits::endpoint::{
    LOOKUP_ACCOUNTS_MAX, LOOKUP_HEDGE_DELAY, LOOKUP_ROUTERS_MAX, LOOKUP_TIMEOUT, ROUTER_DISCOVERY_INTERVAL,
    ROUTER_DISCOVERY_RETRY_INTERVAL, ROUTER_DISCOVERY_TIMEOUT,
};
use bulkhead_model::{
    AccountId, CellId, Epoch, NodeId,
    api::endpoint::{CellRoutes, ROUTE_LOOKUP_PATH, RouteLookup},
};
use bulkhead_service::{
    Env,
    client::{Client, ClientError, FailoverClient},
    tls::TransportSecurity,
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

/// The freshness of the best reply to a route lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LookupFreshness {
    NoUsableReply,
    /// From a router that has lost contact with the control plane.
    Stale,
    Current,
}

/// A node's view of the fleet's routing.
pub struct Routes {
    pub known_routes: watch::Sender<KnownRoutes>,
    /// Whether the saved routes have been confirmed since this process started. See `super::route_confirmation`.
    pub(super) is_confirmed: AtomicBool,
    /// Whether the cell did not belong to a fleet yet when this node started. Such a node serves requests without
    /// waiting for confirmation, but does not confirm its peers' routes until its own are confirmed.
    started_outside_fleet: bool,
    freshness_marker: RequiredFreshnessMarker,
    env: Env,
    started_at: Instant,
    cell: CellId,
    node: NodeId,
    data_dir: PathBuf,
    client: Client,
    control_plane: Vec<SocketAddr>,
    configured_routers: Vec<SocketAddr>,
    /// The position in the list of routers of the one that is queried first. The initial value is random, to spread the
    /// nodes' queries over the routers.
    first_router_position: AtomicUsize,
    /// The highest routing table version seen since this process started.
    max_table_version: AtomicU64,
    saved_routes: Mutex<KnownRoutes>,
}

/// Whether the cell belongs to a fleet, judging by whether its index contains the metadata from which the directory can
/// be recovered. A control plane that is recent enough to confirm routes always writes this metadata to its cells.
fn is_in_fleet(index: &IndexHandle) -> bool {
    !matches!(keys::meta::fleet_recovery_notes().get(index.local_view().reader()), Ok(None))
}

impl FleetRouting for Routes {
    fn has_checked_routes(&self) -> bool {
        self.started_outside_fleet || self.is_confirmed.load(Relaxed)
    }

    fn is_index_outdated(&self) -> bool {
        self.freshness_marker.is_missing_from_index()
    }

    fn is_reassigned(&self, account: AccountId, epoch: Epoch) -> bool {
        self.known_routes.borrow().is_revoked(account, epoch)
    }
}

impl Routes {
    /// Starts tracking the fleet's routing. Also returns `index` with an [`OwnershipGate`], which uses these routes to
    /// decide which accounts the cell may act on.
    pub async fn start(
        config: &Config,
        index: IndexHandle,
        transport: &TransportSecurity,
        env: &Env,
    ) -> (Arc<Self>, IndexHandle) {
        let routes = Arc::new(Self::open(config, &index, transport, env.clone()));
        if !routes.started_outside_fleet {
            routes.freshness_marker.refresh(&routes.client, &routes.control_plane).await;
            let confirmer = RouteConfirmer::new(config, Arc::clone(&routes), index.clone(), transport);
            spawn_until_stopped(env, "route confirmation", confirmer.run(env.clock.clone()));
        }
        spawn_until_stopped(
            env,
            "route discovery",
            Arc::clone(&routes).run_discovery(index.clone(), config.file.endpoint.is_some()),
        );
        (Arc::clone(&routes), index.with_ownership_gate(OwnershipGate::new(routes)))
    }

    fn open(config: &Config, index: &IndexHandle, transport: &TransportSecurity, env: Env) -> Self {
        let configured_routers =
            config.file.endpoint.iter().flat_map(|endpoint_config| endpoint_config.routers.clone()).collect();
        let known_routes = KnownRoutes::load(&config.file.data);
        Self {
            known_routes: watch::Sender::new(known_routes.clone()),
            is_confirmed: AtomicBool::new(false),
            started_outside_fleet: !is_in_fleet(index),
            freshness_marker: RequiredFreshnessMarker::new(config, index.clone()),
            cell: config.file.cell.clone(),
            node: config.file.node,
            data_dir: config.file.data.clone(),
            client: Client::new(Some(&config.control_plane_token), transport.client_config()),
            control_plane: config.file.control_plane.clone(),
            configured_routers,
            first_router_position: AtomicUsize::new(usize::try_from(env.rng.below(1 << 16)).unwrap_or(0)),
            max_table_version: AtomicU64::new(0),
            saved_routes: Mutex::new(known_routes),
            started_at: env.clock.now(),
            env,
        }
    }

    /// The admin addresses of the routers.
    pub fn routers(&self) -> Vec<SocketAddr> {
        if self.configured_routers.is_empty() {
            return self.known_routes.borrow().routers.clone();
        }
        self.configured_routers.clone()
    }

    fn routers_in_query_order(&self) -> Vec<SocketAddr> {
        let mut routers = self.routers();
        let first = self.first_router_position.load(Relaxed).checked_rem(routers.len()).unwrap_or(0);
        routers.rotate_left(first);
        routers
    }

    /// Checks that at least one router responds. Returns the error message if none does.
    pub async fn router_connectivity_error(&self) -> Option<String> {
        let lookup = RouteLookup { cell: self.cell.clone(), accounts: Vec::new() };
        let is_router_list_overdue = self.env.clock.now() > self.started_at + ROUTER_DISCOVERY_INTERVAL;
        let mut error = is_router_list_overdue.then(|| "the control plane has not listed any router yet".to_owned());
        for router in self.routers_in_query_order() {
            error = Some(format!("router {router}: {}", self.query(router, &lookup).await.err()?));
        }
        error
    }

    /// Updates the routes of `accounts` from the first server that has a current routing table, or else from the newest
    /// table among the replies.
    pub async fn look_up(&self, accounts: Vec<AccountId>) -> LookupFreshness {
        let lookup = RouteLookup { cell: self.cell.clone(), accounts };
        let min_version = self.max_table_version.load(Relaxed).max(1);
        let replies = self.query_hedged(&lookup, min_version).await;
        let usable_replies = replies.into_iter().filter(|routes| routes.is_current || routes.version >= min_version);
        let Some(routes) = usable_replies.max_by_key(|routes| routes.version) else {
            return LookupFreshness::NoUsableReply;
        };
        self.apply_lookup_reply(&lookup, &routes).await;

        // If the routing table does not list this node, a cell recovery may have expelled the node while it was down.
        // Do not let such a reply confirm the routes.
        let is_unlisted = !routes.nodes.is_empty() && routes.nodes.iter().all(|route| route.node != self.node);
        if is_unlisted && !self.has_checked_routes() {
            return LookupFreshness::NoUsableReply;
        }
        if routes.is_current { LookupFreshness::Current } else { LookupFreshness::Stale }
    }

    /// Sends the lookup to one server after another, without waiting for a slow server to reply. Routers are queried
    /// before the control plane, because their number grows with the fleet's traffic.
    async fn query_hedged(&self, lookup: &RouteLookup, min_version: u64) -> Vec<CellRoutes> {
        let mut routers = self.routers_in_query_order();
        routers.truncate(LOOKUP_ROUTERS_MAX);
        let mut servers = routers.iter().chain(&self.control_plane);
        let clock = &self.env.clock;
        let mut pending_queries = FuturesUnordered::new();
        let mut replies = Vec::new();
        let deadline = clock.now() + LOOKUP_TIMEOUT;
        let mut skipped_router_count = routers.len();

        while clock.now() < deadline {
            if let Some(&server) = servers.next() {
                pending_queries.push(async move { (server, self.query(server, lookup).await) });
            }

            match tokio::time::timeout_at(deadline.min(clock.now() + LOOKUP_HEDGE_DELAY), pending_queries.next()).await
            {
                Ok(Some((server, Ok(routes)))) if routes.is_current && routes.version >= min_version => {
                    skipped_router_count =
                        routers.iter().position(|router| *router == server).unwrap_or(skipped_router_count);
                    replies.push(routes);
                    break;
                }
                Ok(Some((_, Ok(routes)))) => replies.push(routes),
                Ok(Some((server, Err(error)))) => tracing::debug!(%server, %error, "a route lookup failed"),
                Ok(None) => break,
                Err(_timeout) => {}
            }
        }

        self.first_router_position.fetch_add(skipped_router_count, Relaxed);
        replies
    }

    async fn query(&self, server: SocketAddr, lookup: &RouteLookup) -> Result<CellRoutes, ClientError> {
        let call = || self.client.call_json(Method::POST, server, ROUTE_LOOKUP_PATH, Some(lookup), LOOKUP_TIMEOUT);
        match call().await {
            // Retry once, because the server may have closed the connection while this process was paused.
            Err(ClientError::ConnectionLost(_)) => call().await,
            result => result,
        }
    }

    async fn apply_lookup_reply(&self, lookup: &RouteLookup, routes: &CellRoutes) {
        self.max_table_version.fetch_max(routes.version, Relaxed);
        self.update_and_save(|known_routes| known_routes.update(&lookup.accounts, routes, self.env.clock.now())).await;
    }

    /// Changes the routes and saves them. The next call retries a failed save.
    pub(super) async fn update_and_save(&self, update_and_save: impl FnOnce(&mut KnownRoutes)) {
        self.known_routes.send_if_modified(|known_routes| {
            let before = known_routes.clone();
            update_and_save(known_routes);
            *known_routes != before
        });

        let mut saved_routes = self.saved_routes.lock().await;
        if *saved_routes == *self.known_routes.borrow() {
            return;
        }

        let known_routes = self.known_routes.borrow().clone();
        let data_dir = self.data_dir.clone();
        match self.env.tasks.run_blocking_work(move || known_routes.save(&data_dir).map(|()| known_routes)).await {
            Ok(Ok(known_routes)) => *saved_routes = known_routes,
            Ok(Err(error)) => tracing::error!(%error, "cannot save the endpoint's routes"),
            Err(error) => tracing::error!(%error, "saving the endpoint's routes did not finish"),
        }
    }

    /// Polls the control plane for the list of routers. After a start or a loss of contact, also looks up the routes of
    /// all of the cell's accounts, including idle ones.
    async fn run_discovery(self: Arc<Self>, index: IndexHandle, has_endpoint: bool) {
        while !has_endpoint && !is_in_fleet(&index) {
            self.env.clock.sleep_coarse(ROUTER_DISCOVERY_RETRY_INTERVAL).await;
        }

        let control_plane = FailoverClient::new(self.client.clone(), &self.control_plane);
        let mut last_full_check_freshness = LookupFreshness::NoUsableReply;
        let mut last_poll_at = self.env.clock.now();
        loop {
            let lookup_freshness = match self.refresh_router_list(&control_plane, &index).await {
                Ok(()) => LookupFreshness::Current,
                Err(error) => {
                    tracing::debug!(%error, "cannot get the list of routers; using the saved one");
                    self.look_up(Vec::new()).await
                }
            };

            if lookup_freshness == LookupFreshness::Current && !self.started_outside_fleet {
                self.freshness_marker.refresh(&self.client, &self.control_plane).await;
            }

            let was_process_paused = self.env.clock.now() > last_poll_at + ROUTER_DISCOVERY_INTERVAL * 2;
            last_full_check_freshness = if was_process_paused {
                LookupFreshness::NoUsableReply
            } else {
                last_full_check_freshness.min(lookup_freshness)
            };
            if lookup_freshness != LookupFreshness::NoUsableReply && index.replica().status().is_ready {
                match self.recheck_account_routes(&index, lookup_freshness > last_full_check_freshness).await {
                    Ok(worst_freshness) => last_full_check_freshness = worst_freshness.min(lookup_freshness),
                    Err(error) => tracing::debug!(%error, "cannot check the routes of idle accounts; will retry"),
                }
            }

            last_poll_at = self.env.clock.now();
            let should_retry_soon = !self.is_confirmed.load(Relaxed)
                || self.routers().is_empty()
                || (last_full_check_freshness == LookupFreshness::NoUsableReply
                    && lookup_freshness != LookupFreshness::NoUsableReply);
            let interval = if should_retry_soon { ROUTER_DISCOVERY_RETRY_INTERVAL } else { ROUTER_DISCOVERY_INTERVAL };
            self.env.clock.sleep_coarse(interval / 2 + self.env.rng.jitter(interval)).await;
        }
    }

    async fn refresh_router_list(&self, control_plane: &FailoverClient, index: &IndexHandle) -> anyhow::Result<()> {
        if let Some(fleet) = index.local_view().fleet_id()? {
            self.client.set_fleet_id(fleet);
        }
        let lookup = RouteLookup { cell: self.cell.clone(), accounts: Vec::new() };
        let routes = control_plane
            .call_json_idempotent(Method::POST, ROUTE_LOOKUP_PATH, Some(&lookup), ROUTER_DISCOVERY_TIMEOUT)
            .await?;
        self.apply_lookup_reply(&lookup, &routes).await;
        Ok(())
    }

    /// Looks up the routes of all accounts if `check_all` is set, and otherwise only of those that are no longer routed
    /// to this cell. Drops the revocations of accounts that are no longer in the index. Returns the lowest freshness
    /// among the replies.
    async fn recheck_account_routes(&self, index: &IndexHandle, check_all: bool) -> anyhow::Result<LookupFreshness> {
        let revoked: Vec<_> = self.known_routes.borrow().revocations.keys().copied().collect();
        let mut worst_freshness = LookupFreshness::Current;
        if !check_all && revoked.is_empty() {
            return Ok(worst_freshness);
        }

        let view = index.linearizable_view(self.env.clock.now() + ROUTER_DISCOVERY_TIMEOUT).await?;
        let local_accounts = self.env.tasks.run_blocking_work(move || inventory::account_ids(view.reader())).await??;
        let (revoked, departed_accounts): (Vec<_>, Vec<_>) =
            revoked.into_iter().partition(|id| local_accounts.binary_search(id).is_ok());
        let accounts = if check_all { local_accounts } else { revoked };
        for page in accounts.chunks(LOOKUP_ACCOUNTS_MAX) {
            worst_freshness = worst_freshness.min(self.look_up(page.to_vec()).await);
        }

        self.update_and_save(|known_routes| {
            known_routes.revocations.retain(|account, _| departed_accounts.binary_search(account).is_err());
            known_routes.may_lack_revocations &= !(check_all && worst_freshness == LookupFreshness::Current);
        })
        .await;

        self.is_confirmed.fetch_or(check_all && worst_freshness == LookupFreshness::Current, Relaxed);
        Ok(worst_freshness)
    }
}
