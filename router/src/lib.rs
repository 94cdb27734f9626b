//! The router finds an account's cell, picks a healthy node, and streams bytes in both directions.
//!
//! It parses S3 requests only to find their bucket and key, and knows nothing about storage.

pub mod acme;
pub mod admin;
pub mod command;
pub mod config;
pub mod console;
pub mod endpoint;
pub mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod limits;
mod listeners;
pub mod phases;
pub mod proxies;
mod redirect;
mod relay;
pub mod routing;
pub mod upstream;

use acme::{AcmeConfig, CertificateManager};
use bulkhead_model::{RoutingTable, api::control_plane::FleetProcess};
use bulkhead_service::{
    Env,
    access::{Gate, Listener, Role},
    auth::Token,
    client::{Client, FailoverClient},
    config::ConfigError,
    health,
    http::{Handler, ListenerOptions, RequestBody, ServerHandle, serve},
    settings::LiveSettings,
    shutdown,
    telemetry::Metrics,
    tls::{self, TlsError, TransportSecurity},
};
use config::{Config, S3Tls};
use console::{ConsoleFactory, S3Ports};
use futures::{FutureExt as _, future::BoxFuture};
use http::Request;
use listeners::HttpsConfig;
use phases::{response::ResponseBody, verified_connections::VerifiedConnections};
use routing::{FleetMembership, FleetMembershipError, SavedTableError, SharedRoutingTable, TableSync};
use std::{convert::Infallible, net::SocketAddr, path::Path, sync::Arc};
use tokio::sync::{Semaphore, watch};
use upstream::{Upstreams, local_node::LocalNode};

/// The base domains whose subdomains are bucket names.
#[derive(Debug, Clone, Default)]
pub struct Domains {
    /// For the S3 API.
    pub s3: Vec<String>,
    /// For websites.
    pub websites: Vec<String>,
}

/// The state needed to serve requests.
#[derive(Debug)]
pub struct Router {
    pub env: Env,
    pub domains: Domains,
    pub routing_table: Arc<SharedRoutingTable>,
    pub upstreams: Arc<Upstreams>,
    /// One permit for each request in flight.
    pub request_permits: Arc<Semaphore>,
    /// One permit for each long poll, which waits for queue messages.
    pub long_poll_permits: Arc<Semaphore>,
    /// One permit for each byte of request bodies that may be buffered, for all cells together.
    pub buffer_byte_permits: Arc<Semaphore>,
    pub settings: LiveSettings,
    /// The client connections whose client is known to hold an account's access key, because a cell verified the
    /// signature of one of their requests.
    pub verified_connections: VerifiedConnections,
    /// One permit for each request that waits for an unknown access key or bucket to appear in the routing table.
    pub table_wait_permits: Semaphore,
    /// One permit for each unsigned STS request whose form body is being read.
    pub unsigned_sts_permits: Semaphore,
    /// Set if this router runs inside a cell's node as a cell endpoint. Its routing table then stays empty.
    local_cell: Option<Arc<endpoint::LocalCell>>,
}

impl Router {
    /// Creates a router that starts with `saved_table`, and starts the health checks of the cells' nodes in
    /// `upstreams`.
    pub fn new(
        env: Env,
        domains: Domains,
        saved_table: RoutingTable,
        upstreams: Upstreams,
        settings: LiveSettings,
    ) -> Arc<Self> {
        Arc::new(Self::build(env, domains, saved_table, upstreams, settings))
    }

    fn build(
        env: Env,
        domains: Domains,
        saved_table: RoutingTable,
        upstreams: Upstreams,
        settings: LiveSettings,
    ) -> Self {
        let upstreams = Arc::new(upstreams);
        let upstreams_for_callback = Arc::clone(&upstreams);
        let on_publish = Box::new(move |table: &RoutingTable| upstreams_for_callback.update_from_table(table));
        let table = Arc::new(SharedRoutingTable::new(saved_table, on_publish));
        Arc::clone(&upstreams).start_health_checks();

        let buffered_bytes = usize::try_from(env.budgets.buffered_body_bytes).unwrap_or(usize::MAX);
        Self {
            env,
            domains,
            routing_table: table,
            upstreams,
            request_permits: Arc::new(Semaphore::new(limits::IN_FLIGHT_MAX)),
            long_poll_permits: Arc::new(Semaphore::new(limits::LONG_POLLS_MAX)),
            buffer_byte_permits: Arc::new(Semaphore::new(buffered_bytes.min(limits::BUFFERED_BYTES_MAX))),
            settings,
            verified_connections: VerifiedConnections::default(),
            table_wait_permits: Semaphore::new(limits::ROUTING_ENTRY_WAITERS_MAX),
            unsigned_sts_permits: Semaphore::new(limits::CONCURRENT_UNSIGNED_STS_MAX),
            local_cell: None,
        }
    }

    /// Handles the requests of clients.
    pub fn handler(self: Arc<Self>) -> impl Handler<ResponseBody> {
        tower::service_fn(move |request: Request<RequestBody>| {
            let router = Arc::clone(&self);
            // The future is boxed because it is several kilobytes large, and each layer between here and the connection
            // would copy it.
            Box::pin(async move { Ok::<_, Infallible>(phases::serve(&router, request).await) })
        })
    }
}

/// Why a router could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Fleet(#[from] FleetMembershipError),
    #[error(transparent)]
    Console(anyhow::Error),
    #[error("s3_tls.acme cannot be used: {0:#}")]
    Acme(anyhow::Error),
    #[error("cannot listen on {address}: {error}")]
    Listen { address: SocketAddr, error: std::io::Error },
}

/// A running router.
#[derive(Debug)]
pub struct RunningRouter {
    env: Env,
    s3: ServerHandle,
    s3_tls: Option<ServerHandle>,
    console: Option<ServerHandle>,
    admin: ServerHandle,
    pub routing_table: Arc<SharedRoutingTable>,
}

impl RunningRouter {
    /// The address for clients.
    pub fn s3_address(&self) -> SocketAddr {
        self.s3.address
    }

    /// The address for clients that speak TLS.
    pub fn s3_tls_address(&self) -> Option<SocketAddr> {
        self.s3_tls.as_ref().map(|server| server.address)
    }

    /// The address for health, metrics and relayed requests.
    pub fn admin_address(&self) -> SocketAddr {
        self.admin.address
    }

    /// Lets the requests in flight finish, then stops. Returns whether everything finished in time.
    pub async fn stop(self) -> bool {
        shutdown::drain_servers_and_stop_tasks(
            &self.env,
            [self.s3, self.admin].into_iter().chain(self.s3_tls).chain(self.console).collect(),
            limits::SHUTDOWN_TIMEOUT,
        )
        .await
    }
}

/// Starts a router with its last saved routing table, and keeps the table up to date.
///
/// # Errors
/// Fails if a required file cannot be read or an address cannot be bound.
pub fn start<'a>(
    env: Env,
    config: &'a Config,
    metrics: Metrics,
    console_factory: ConsoleFactory,
) -> BoxFuture<'a, Result<RunningRouter, StartError>> {
    start_with_local_node(env, config, metrics, console_factory, None)
}

/// Like [`start`]. If `local_node` is set, that node is called in-process instead of at its S3 address.
pub fn start_with_local_node<'a>(
    env: Env,
    config: &'a Config,
    metrics: Metrics,
    console_factory: ConsoleFactory,
    local_node: Option<(LocalNode, SocketAddr)>,
) -> BoxFuture<'a, Result<RunningRouter, StartError>> {
    // Boxing compiles the future once here, and not in every program that polls it.
    start_inner(env, config, metrics, console_factory, local_node).boxed()
}

async fn start_inner(
    env: Env,
    config: &Config,
    metrics: Metrics,
    console_factory: ConsoleFactory,
    local_node: Option<(LocalNode, SocketAddr)>,
) -> Result<RunningRouter, StartError> {
    let transport = TransportSecurity::open_as(Some(Role::Router), config.tls.as_ref(), &[config.admin], &env)?;
    let token = Token::watch_machine_token(&config.control_plane_token_file)?;
    let client = Client::new(Some(&token), transport.client_config());
    let fleet_membership = Arc::new(FleetMembership::load(&config.data, client.clone())?);
    let control_plane = FailoverClient::new(client, &config.control_plane);
    let upstreams = Upstreams::new(env.clone(), transport.client_config()).with_local_node(local_node);
    let settings = LiveSettings::open(&config.data, None);
    let poll_settings = settings.clone().poll_until_stopped(control_plane.clone(), env.clone());
    env.tasks
        .spawn("settings", Arc::clone(&fleet_membership).run_when_control_plane_allowed(env.clone(), poll_settings));

    let domains = Domains { s3: config.domains.clone(), websites: config.website_domains.clone() };
    let router = Router::new(env.clone(), domains, load_saved_table(config), upstreams, settings);
    let table = Arc::clone(&router.routing_table);
    let upstreams = Arc::clone(&router.upstreams);
    let sync = TableSync {
        env: env.clone(),
        table: Arc::clone(&table),
        control_plane: control_plane.clone(),
        data_dir: config.data.clone(),
        fleet_membership: Arc::clone(&fleet_membership),
    };

    sync.start();
    let options = listeners::options("s3", &env, config.connections_per_source_max, &config.trusted_proxies);
    let certificates = match &config.s3_tls {
        None => None,
        Some(tls) => {
            Some(start_public_tls(tls, &config.data, &options, &control_plane, &fleet_membership, &env).await?)
        }
    };

    let account_certificate = start_account_certificate(config, &control_plane, &fleet_membership, &env)?;

    let redirect = config.s3_tls.as_ref().is_some_and(|tls| tls.redirect);
    let https = config.s3_tls.as_ref().zip(certificates.as_ref());
    let https = https.map(|(tls, certificates)| HttpsConfig {
        name: "s3-tls",
        listen: tls.listen,
        certificates,
        redirects_http: redirect,
    });
    let (s3, s3_tls) = listeners::start(&router, config.s3, options.clone(), &config.trusted_proxies, https).await?;
    let s3_ports = S3Ports {
        http: (!redirect).then_some(s3.address.port()),
        https: s3_tls.as_ref().map(|server| server.address.port()),
    };

    let console = console::start(
        Arc::clone(&router),
        config,
        options,
        console_factory,
        s3_ports,
        certificates.as_ref(),
        &transport,
    )
    .await?;
    let readiness_check = admin::readiness_check(Arc::clone(&table));
    env.tasks.spawn("tell systemd", health::notify_systemd(Arc::clone(&readiness_check)));

    let admin = admin::routes(metrics, readiness_check, upstreams)
        .merge(routing::route_lookup::routes(Arc::clone(&table), token.clone()))
        .merge(acme::delivery::routes(account_certificate, Arc::clone(&table), token.clone(), &transport));
    let admin = serve(
        &env,
        config.admin,
        relay::listener_options().with_transport_security(&transport, Gate::new(Listener::RouterAdmin, &token)),
        relay::handler(router, &token, admin),
    );

    let admin = admin.await.map_err(|error| StartError::Listen { address: config.admin, error })?;
    let certificates_in_use = move || {
        transport
            .active_certificates()
            .into_iter()
            .chain(certificates.iter().flat_map(tls::PublicTls::active_certificates))
            .collect()
    };

    let report = tls::report_certificates_until_stopped(
        FleetProcess::Router { admin_address: admin.address },
        Some(s3.address),
        certificates_in_use,
        control_plane,
        env.clone(),
    );

    env.tasks.spawn("report certificates", fleet_membership.run_when_control_plane_allowed(env.clone(), report));
    Ok(RunningRouter { env, s3, s3_tls, console, admin, routing_table: table })
}

/// Sets up TLS for clients, with the configured certificates and the ACME certificate.
async fn start_public_tls(
    config: &S3Tls,
    data_dir: &Path,
    s3_options: &ListenerOptions,
    control_plane: &FailoverClient,
    fleet_membership: &Arc<FleetMembership>,
    env: &Env,
) -> Result<tls::PublicTls, StartError> {
    let mut certificates = config.certificates.clone();
    if let Some(acme_config) = &config.acme {
        let acme = CertificateManager::open(
            acme_config,
            data_dir,
            control_plane.clone(),
            Arc::clone(fleet_membership),
            env.clone(),
        );
        let acme = acme.map_err(StartError::Acme)?;
        let address = acme_config.listen;
        let options = ListenerOptions { name: "acme", trusted_proxies: Arc::default(), ..s3_options.clone() };
        let challenges = serve(env, address, options, acme.challenge_routes());
        challenges.await.map_err(|error| StartError::Listen { address, error })?;
        certificates.push(acme.tls_files());
        env.tasks.spawn("acme", acme.run());
    }

    Ok(tls::open_public_tls(&certificates, config.http2, env).await?)
}

/// Starts obtaining the certificate of account names, if that is configured. The result follows the certificate.
fn start_account_certificate(
    config: &Config,
    control_plane: &FailoverClient,
    fleet_membership: &Arc<FleetMembership>,
    env: &Env,
) -> Result<watch::Receiver<Option<String>>, StartError> {
    let acme_config = config.s3_tls.as_ref().and_then(|tls| tls.acme.as_ref());
    let Some(acme_config) = acme_config.and_then(AcmeConfig::for_account_zone) else {
        return Ok(watch::channel(None).1);
    };

    let fleet_membership = Arc::clone(fleet_membership);
    let acme =
        CertificateManager::open(&acme_config, &config.data, control_plane.clone(), fleet_membership, env.clone());
    let acme = acme.map_err(StartError::Acme)?;
    let pem = acme.watch_pem();
    env.tasks.spawn("acme for accounts", acme.run());
    Ok(pem)
}

/// Loads the saved routing table. If it is unusable, logs the error and returns an empty table, which the control plane
/// will replace.
fn load_saved_table(config: &Config) -> RoutingTable {
    let log_unusable = |error: &SavedTableError| tracing::error!(%error, "starting without a routing table");
    routing::load(&config.data).inspect_err(log_unusable).ok().flatten().unwrap_or_default()
}
