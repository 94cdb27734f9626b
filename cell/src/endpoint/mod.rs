//! The node's part of the cell endpoint: runs [`bulkhead_router::endpoint`] over the local index.
//!
//! A move fences the old cell first, so the index alone keeps it safe. A forced failover or a write-off takes an
//! account without the cell's consent, and needs three more rules:
//!
//! - An account with a standby is always relayed to a router ([`locality`]).
//! - Other accounts are served only after a recent attempt to confirm their routes ([`checks`]). If no server replies,
//!   the saved routes apply ([`known`]), so the cell works without routers and control plane.
//! - The saved routes do not apply after a restart until they are confirmed.
//!
//! A failure of the endpoint never stops the node, which still serves the routers.

mod checkpoint;
mod checks;
mod confirmation;
mod known;
mod locality;
mod routes;
mod status;

use crate::config::{Config, File};
use bulkhead_cell_limits::endpoint::LISTEN_RETRY;
use bulkhead_cell_ops::NodeContext;
use bulkhead_model::{
    api::{control_plane::TlsCertificate, endpoint::EndpointStatus},
    routing::NodeRoute,
};
use bulkhead_router::endpoint::{Endpoint, EndpointConfig, Host, Listening};
use bulkhead_service::{
    Env,
    health::Waits,
    http::Running,
    tls::{self, Wire},
};
use checks::Checks;
use futures::FutureExt as _;
use locality::LocalAccounts;
use parking_lot::Mutex;
pub use routes::Routes;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// The public listeners of a node. A node without `[endpoint]` has none, but still reports its status.
pub struct PublicEndpoint {
    file: File,
    waits: Waits,
    routes: Arc<Routes>,
    state: Mutex<State>,
    relay_test_requested: Notify,
}

#[derive(Default)]
struct State {
    listening: Option<Listening>,
    problem: Option<String>,
    relay_problem: Option<String>,
    is_stopping: bool,
}

impl PublicEndpoint {
    pub fn new(config: &Config, routes: Arc<Routes>, waits: Waits) -> Arc<Self> {
        let problem = config.endpoint_problem.clone();
        if let Some(problem) = &problem {
            tracing::error!(problem, "the cell endpoint is disabled; fix its configuration and restart the node");
        }
        let state = Mutex::new(State { problem, ..State::default() });
        Arc::new(Self { file: config.file.clone(), waits, routes, state, relay_test_requested: Notify::new() })
    }

    /// Opens the listeners, or keeps trying in the background. Returns routes for the admin listener.
    pub async fn start(
        self: &Arc<Self>,
        config: &Config,
        cell: NodeContext,
        s3: bulkhead_cell_s3::Service,
        wire: &Wire,
    ) -> axum::Router {
        let admin = self.admin_routes(config.admin_token.clone());
        let Some(options) = self.file.endpoint.clone() else { return admin };
        let NodeContext { index, env, settings, .. } = cell;
        let routes = Arc::clone(&self.routes);
        let checks = Arc::new(Checks::new(env.clock.clone()));
        let locality = LocalAccounts::new(index.clone(), env.clock.clone(), Arc::clone(&routes), Arc::clone(&checks));
        let host = Host {
            env: env.clone(),
            cell: self.file.cell.clone(),
            node: NodeRoute { node: self.file.node, az: self.file.az.clone(), s3: self.file.s3 },
            domains: self.file.domains.clone(),
            settings,
            wire: wire.clone(),
            token: config.control_plane_token.clone(),
            locality: Arc::new(locality),
        };
        let endpoint = Endpoint::new(host, &options, s3);
        let admin = admin.merge(endpoint.admin_routes());
        Self::follow_addresses(&env, endpoint.clone(), Arc::clone(&routes));
        spawn(&env, "endpoint checks", checks.run(Arc::clone(&routes), index));
        spawn(&env, "endpoint relay tests", Arc::clone(self).test_relay(routes, env.clock.clone()));
        if !self.listen(&endpoint, &options).await {
            let this = Arc::clone(self);
            let clock = env.clock.clone();
            spawn(&env, "endpoint listeners", async move {
                while !this.state.lock().is_stopping && !this.listen(&endpoint, &options).await {
                    clock.pause(LISTEN_RETRY).await;
                }
            });
        }
        admin
    }

    /// Passes the addresses of the routers and nodes to `endpoint`, now and whenever they change.
    fn follow_addresses(env: &Env, endpoint: Endpoint, routes: Arc<Routes>) {
        let mut known = routes.known.subscribe();
        let update = move || {
            endpoint.set_routers(&routes.routers());
            endpoint.set_nodes(&routes.known.borrow().nodes);
        };
        update();
        spawn(env, "endpoint addresses", async move {
            while known.changed().await.is_ok() {
                update();
            }
        });
    }

    /// Returns whether the listeners are open.
    async fn listen(&self, endpoint: &Endpoint, options: &EndpointConfig) -> bool {
        let result = endpoint.listen(options).await;
        let mut state = self.state.lock();
        let problem = result.as_ref().err().map(ToString::to_string);
        if problem.is_some() && problem != state.problem {
            tracing::error!(problem, "cannot open the cell endpoint; retrying");
        }
        state.listening = result.ok();
        state.problem = problem;
        state.listening.is_some()
    }

    pub fn status(&self) -> EndpointStatus {
        let options = self.file.endpoint.as_ref();
        let is_node_ready = (self.waits)().is_empty();
        let advertised = |Running { address, .. }: &Running| {
            let own = if address.ip().is_unspecified() { self.file.s3.ip() } else { address.ip() };
            SocketAddr::new(options.and_then(|options| options.advertise).unwrap_or(own), address.port())
        };
        let state = self.state.lock();
        let listening = state.listening.as_ref();
        let knows_routers = !self.routes.routers().is_empty();
        EndpointStatus {
            cell: self.file.cell.clone(),
            node: self.file.node,
            http: listening.map(|listening| advertised(&listening.http)),
            https: listening.and_then(|listening| listening.https.as_ref()).map(advertised),
            redirects: options.and_then(|options| options.tls.as_ref()).is_some_and(|tls| tls.redirect),
            ready: is_node_ready && listening.is_some() && knows_routers && !state.is_stopping,
            problem: state.problem.clone(),
            relay_problem: None,
        }
    }

    /// The certificates that the endpoint presents to clients.
    pub fn certificates(&self) -> Vec<TlsCertificate> {
        let state = self.state.lock();
        state.listening.iter().flat_map(|listening| &listening.certificates).flat_map(tls::Public::in_use).collect()
    }

    /// Reports that the endpoint is not ready, and keeps serving until DNS has dropped it. Returns the open listeners.
    pub async fn withdraw(&self) -> Vec<Running> {
        let was_ready = self.status().ready;
        self.state.lock().is_stopping = true;
        if let Some(options) = self.file.endpoint.as_ref().filter(|options| was_ready && options.drain_seconds > 0) {
            tracing::info!(seconds = options.drain_seconds, "waiting for clients to leave the cell endpoint");
            tokio::time::sleep(Duration::from_secs(options.drain_seconds)).await;
        }
        let listening = self.state.lock().listening.take();
        listening.into_iter().flat_map(|listening| listening.https.into_iter().chain([listening.http])).collect()
    }
}

/// Runs `work` until the node stops.
fn spawn(env: &Env, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    env.tasks.spawn(name, env.tasks.stopping().run_until_cancelled_owned(work).map(drop));
}
