//! The node's part of the cell endpoint, through which clients reach the cell without a router. Runs
//! [`bulkhead_router::endpoint`], which looks up accounts in the local index.
//!
//! The endpoint must not serve an account that has left the cell. A move writes a fence to the old cell's index first,
//! so checking the index is enough for moves. A forced failover or a write-off takes an account away without involving
//! the cell, and needs three more rules:
//!
//! - An account with a standby is always relayed to a router ([`local_accounts`]).
//! - Other accounts are served only after a recent attempt to confirm their routes ([`route_checks`]). If no server
//!   replies, the saved routes apply ([`known_routes`]), so the cell works without routers and control plane.
//! - The saved routes do not apply after a restart until they are confirmed.
//!
//! A failure of the endpoint never stops the node, which still serves the routers.

mod freshness_marker;
mod known_routes;
mod local_accounts;
mod route_checks;
mod route_confirmation;
mod routes;
mod status;

use crate::config::{Config, ConfigFile};
use bulkhead_cell_limits::endpoint::LISTEN_RETRY_INTERVAL;
use bulkhead_cell_ops::NodeContext;
use bulkhead_model::{
    api::{control_plane::TlsCertificateInfo, endpoint::EndpointStatus},
    routing::NodeRoute,
};
use bulkhead_router::{
    acme::delivery::{self, AccountCertificate},
    endpoint::{Endpoint, EndpointConfig, EndpointListeners, HostingNode},
};
use bulkhead_service::{
    Env,
    client::Client,
    health::ReadinessCheck,
    http::ServerHandle,
    tls::{self, TransportSecurity},
};
use futures::FutureExt as _;
use local_accounts::LocalAccounts;
use parking_lot::Mutex;
use route_checks::RouteChecks;
pub use routes::Routes;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// The public listeners of a node. A node without `[endpoint]` has none, but still reports its status.
pub struct PublicEndpoint {
    config: ConfigFile,
    readiness_check: ReadinessCheck,
    routes: Arc<Routes>,
    state: Mutex<State>,
    router_test_requested: Notify,
}

#[derive(Default)]
struct State {
    listeners: Option<EndpointListeners>,
    startup_error: Option<String>,
    relay_error: Option<String>,
    is_stopping: bool,
}

impl PublicEndpoint {
    pub fn new(config: &Config, routes: Arc<Routes>, readiness_check: ReadinessCheck) -> Arc<Self> {
        let error = config.endpoint_error.clone();
        if let Some(error) = &error {
            tracing::error!(
                problem = error,
                "the cell endpoint is disabled; fix its configuration and restart the node"
            );
        }

        let state = Mutex::new(State { startup_error: error, ..State::default() });
        Arc::new(Self {
            config: config.file.clone(),
            readiness_check,
            routes,
            state,
            router_test_requested: Notify::new(),
        })
    }

    /// Opens the listeners, or keeps trying in the background. Returns the HTTP handlers for the admin listener.
    pub async fn start(
        self: &Arc<Self>,
        config: &Config,
        node_context: NodeContext,
        s3: bulkhead_cell_s3::S3Service,
        transport: &TransportSecurity,
    ) -> axum::Router {
        let admin_routes = self.admin_routes(config.admin_token.clone());
        let Some(mut endpoint_config) = self.config.endpoint.clone() else { return admin_routes };
        let NodeContext { index, env, settings, .. } = node_context;
        if let Some(tls) = endpoint_config.tls.as_mut().filter(|tls| tls.account_certificate) {
            let client = Client::new(Some(&config.control_plane_token), transport.client_config());
            match self.follow_account_certificate(&env, client) {
                Ok(files) => tls.certificates.push(files),
                Err(error) => {
                    let problem = format!("{error:#}");
                    tracing::error!(problem, "the cell endpoint is disabled; fix the problem and restart the node");
                    self.state.lock().startup_error = Some(problem);
                    return admin_routes;
                }
            }
        }

        let routes = Arc::clone(&self.routes);
        let route_checks = Arc::new(RouteChecks::new(env.clock.clone()));
        let local_accounts =
            LocalAccounts::new(index.clone(), env.clock.clone(), Arc::clone(&routes), Arc::clone(&route_checks));

        let hosting_node = HostingNode {
            env: env.clone(),
            cell: self.config.cell.clone(),
            node: NodeRoute { node: self.config.node, az: self.config.az.clone(), s3_address: self.config.s3 },
            domains: self.config.domains.clone(),
            settings,
            transport: transport.clone(),
            machine_token: config.control_plane_token.clone(),
            local_accounts: Arc::new(local_accounts),
        };

        let endpoint = Endpoint::new(hosting_node, &endpoint_config, s3);
        let admin_routes = admin_routes.merge(endpoint.admin_routes());
        Self::sync_addresses(&env, endpoint.clone(), Arc::clone(&routes));
        spawn_until_stopped(&env, "endpoint checks", route_checks.run(Arc::clone(&routes), index));
        spawn_until_stopped(
            &env,
            "endpoint relay tests",
            Arc::clone(self).test_router_connectivity(routes, env.clock.clone()),
        );

        if !self.listen(&endpoint, &endpoint_config).await {
            let public_endpoint = Arc::clone(self);
            spawn_until_stopped(&env, "endpoint listeners", async move {
                while !public_endpoint.state.lock().is_stopping
                    && !public_endpoint.listen(&endpoint, &endpoint_config).await
                {
                    // A cell that replaces another one on the same hosts waits here for its predecessor's ports. Retry
                    // much more often than usual, because clients cannot connect until the ports are open again.
                    tokio::time::sleep(LISTEN_RETRY_INTERVAL / 40).await;
                }
            });
        }

        admin_routes
    }

    /// Keeps fetching the certificate of account names from the routers. Returns the files in which it is saved.
    fn follow_account_certificate(&self, env: &Env, client: Client) -> anyhow::Result<tls::TlsFiles> {
        let certificate = AccountCertificate::open(&self.config.data, env.clone())?;
        let files = certificate.tls_files();
        let routes = Arc::clone(&self.routes);
        spawn_until_stopped(env, "account certificate", certificate.keep_updated(client, move || routes.routers()));
        Ok(files)
    }

    /// Passes the addresses of the routers and nodes to `endpoint`, now and whenever they change.
    fn sync_addresses(env: &Env, endpoint: Endpoint, routes: Arc<Routes>) {
        let mut routes_watch = routes.known_routes.subscribe();
        let update = move || {
            endpoint.set_routers(&routes.routers());
            endpoint.set_cell_nodes(&routes.known_routes.borrow().nodes);
        };

        update();
        spawn_until_stopped(env, "endpoint addresses", async move {
            while routes_watch.changed().await.is_ok() {
                update();
            }
        });
    }

    /// Tries to open the listeners, and returns whether that succeeded.
    async fn listen(&self, endpoint: &Endpoint, endpoint_config: &EndpointConfig) -> bool {
        let result = endpoint.listen(endpoint_config).await;
        let mut state = self.state.lock();
        let error = result.as_ref().err().map(ToString::to_string);
        if error.is_some() && error != state.startup_error {
            tracing::error!(problem = error, "cannot open the cell endpoint; retrying");
        }

        state.listeners = result.ok();
        state.startup_error = error;
        state.listeners.is_some()
    }

    pub fn status(&self) -> EndpointStatus {
        let endpoint_config = self.config.endpoint.as_ref();
        let is_node_ready = (self.readiness_check)().is_empty();
        let advertised_address = |ServerHandle { address, .. }: &ServerHandle| {
            let listen_ip = if address.ip().is_unspecified() { self.config.s3.ip() } else { address.ip() };
            SocketAddr::new(
                endpoint_config.and_then(|endpoint_config| endpoint_config.advertise).unwrap_or(listen_ip),
                address.port(),
            )
        };

        let state = self.state.lock();
        let listeners = state.listeners.as_ref();
        let has_routers = !self.routes.routers().is_empty();
        let https = listeners.and_then(|listeners| listeners.https.as_ref()).map(advertised_address);
        let public_tls = listeners.and_then(|listeners| listeners.public_tls.as_ref());
        let certificate_names = public_tls.zip(https).map(|(public_tls, https)| {
            let address = public_tls.covers_address(https.ip()).then(|| https.ip().to_string());
            public_tls.dns_names().into_iter().chain(address).collect()
        });
        let has_certificate = !public_tls.is_some_and(delivery::serves_placeholder);

        EndpointStatus {
            cell: self.config.cell.clone(),
            node: self.config.node,
            http: listeners.map(|listeners| advertised_address(&listeners.http)),
            https,
            certificate_names,
            redirects_to_https: endpoint_config
                .and_then(|endpoint_config| endpoint_config.tls.as_ref())
                .is_some_and(|tls| tls.redirect),
            ready: is_node_ready && listeners.is_some() && has_routers && has_certificate && !state.is_stopping,
            problem: state.startup_error.clone(),
            relay_problem: None,
        }
    }

    /// The certificates that the endpoint presents to clients.
    pub fn certificates(&self) -> Vec<TlsCertificateInfo> {
        let state = self.state.lock();
        state
            .listeners
            .iter()
            .flat_map(|listeners| &listeners.public_tls)
            .flat_map(tls::PublicTls::active_certificates)
            .collect()
    }

    /// Reports that the endpoint is not ready, and keeps serving for `drain_seconds` so that DNS can stop directing
    /// clients to it. Returns the open listeners.
    pub async fn drain(&self) -> Vec<ServerHandle> {
        let was_ready = self.status().ready;
        self.state.lock().is_stopping = true;
        if let Some(endpoint_config) =
            self.config.endpoint.as_ref().filter(|endpoint_config| was_ready && endpoint_config.drain_seconds > 0)
        {
            tracing::info!(seconds = endpoint_config.drain_seconds, "waiting for clients to leave the cell endpoint");
            tokio::time::sleep(Duration::from_secs(endpoint_config.drain_seconds)).await;
        }
        let listeners = self.state.lock().listeners.take();
        listeners.into_iter().flat_map(|listeners| listeners.https.into_iter().chain([listeners.http])).collect()
    }
}

/// Runs `work` until the node stops.
fn spawn_until_stopped(env: &Env, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    env.tasks.spawn(name, env.tasks.stop_token().run_until_cancelled_owned(work).map(drop));
}
