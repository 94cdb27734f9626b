//! The router: finds the account's cell, streams bytes both ways, picks a healthy node.
//!
//! Knows of S3 only how a request names its bucket and key, and nothing of storage.

pub mod acme;
pub mod admin;
pub mod command;
pub mod config;
mod console;
pub mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod limits;
pub mod phases;
pub mod proxies;
mod redirect;
pub mod routing;
pub mod upstream;

use acme::Acme;
use bulkhead_console::S3Ports;
use bulkhead_model::{RoutingTable, api::control_plane::Process};
use bulkhead_service::{
    Env,
    client::{Client, Endpoints},
    config::{ConfigError, read_token},
    health,
    http::{Handler, Options, RequestBody, Running, Spelling, serve},
    settings::Live,
    shutdown,
    telemetry::Metrics,
    tls::{self, TlsError, Wire},
};
use config::{Config, S3Tls};
use futures::{FutureExt as _, future::BoxFuture};
use http::Request;
use phases::{answer::AnswerBody, shown::ProvedConnections, vouch::Vouchers};
use routing::{FleetError, OwnFleet, SavedError, Sync, Table};
use std::{convert::Infallible, net::SocketAddr, path::Path, sync::Arc};
use tokio::sync::Semaphore;
use tower::ServiceExt as _;
use upstream::Upstreams;

/// The domains below which host names name buckets.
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
    pub table: Arc<Table>,
    pub upstreams: Arc<Upstreams>,
    /// One permit for each request in flight.
    pub slots: Arc<Semaphore>,
    /// One permit for each request that waits for messages.
    pub waiting: Arc<Semaphore>,
    /// Bytes of bodies that may be buffered for all cells together.
    pub held_bytes: Arc<Semaphore>,
    pub settings: Live,
    /// Which client connections have proved that they hold an account's key.
    pub shown: ProvedConnections,
    pub vouchers: Vouchers,
    /// One permit for each request that waits for an unknown key or bucket.
    pub unknown: Semaphore,
    /// One permit for each unsigned request to STS whose form is read.
    pub unsigned: Semaphore,
}

impl Router {
    /// Creates a router with the table `saved` and starts to monitor the nodes of `upstreams`.
    pub fn new(env: Env, domains: Domains, saved: RoutingTable, upstreams: Upstreams, settings: Live) -> Arc<Self> {
        let upstreams = Arc::new(upstreams);
        let reconciled = Arc::clone(&upstreams);
        let on_publish = Box::new(move |table: &RoutingTable| reconciled.reconcile(table));
        let table = Arc::new(Table::new(saved, on_publish));
        Arc::clone(&upstreams).start_judging();
        Arc::new(Self {
            env,
            domains,
            table,
            upstreams,
            slots: Arc::new(Semaphore::new(limits::IN_FLIGHT_MAX)),
            waiting: Arc::new(Semaphore::new(limits::WAITING_MAX)),
            held_bytes: Arc::new(Semaphore::new(limits::HELD_BYTES_MAX)),
            settings,
            shown: ProvedConnections::default(),
            vouchers: Vouchers::default(),
            unknown: Semaphore::new(limits::UNKNOWN_WAITING_MAX),
            unsigned: Semaphore::new(limits::UNSIGNED_READ_MAX),
        })
    }

    /// Handles the requests of clients.
    pub fn handler(self: Arc<Self>) -> impl Handler<AnswerBody> {
        tower::service_fn(move |request: Request<RequestBody>| {
            let router = Arc::clone(&self);
            // Boxed: this future takes kilobytes, which would be copied at each step from here to the connection.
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
    Fleet(#[from] FleetError),
    #[error(transparent)]
    Console(#[from] bulkhead_console::StartError),
    #[error("s3_tls.acme cannot be used: {0:#}")]
    Acme(anyhow::Error),
    #[error("cannot listen on {address}: {why}")]
    Listen { address: SocketAddr, why: std::io::Error },
}

/// A running router.
#[derive(Debug)]
pub struct Started {
    env: Env,
    s3: Running,
    s3_tls: Option<Running>,
    console: Option<Running>,
    admin: Running,
    pub table: Arc<Table>,
}

impl Started {
    /// The address for clients.
    pub fn s3(&self) -> SocketAddr {
        self.s3.address
    }

    /// The address for clients that speak TLS.
    pub fn s3_tls(&self) -> Option<SocketAddr> {
        self.s3_tls.as_ref().map(|running| running.address)
    }

    /// The address for health and metrics.
    pub fn admin(&self) -> SocketAddr {
        self.admin.address
    }

    /// Lets the requests in flight end, then stops. Returns whether everything ended in time.
    pub async fn stop(self) -> bool {
        shutdown::drain(
            &self.env,
            [self.s3, self.admin].into_iter().chain(self.s3_tls).chain(self.console).collect(),
            limits::SHUTDOWN_TIMEOUT,
        )
        .await
    }
}

/// Starts a router with its last saved table, and keeps the table up to date.
///
/// # Errors
/// When a file it needs cannot be read or an address cannot be bound.
pub fn start(env: Env, config: &Config, metrics: Metrics) -> BoxFuture<'_, Result<Started, StartError>> {
    // Boxed, the future is compiled once here and not in every program that polls it.
    begin(env, config, metrics).boxed()
}

async fn begin(env: Env, config: &Config, metrics: Metrics) -> Result<Started, StartError> {
    let wire = Wire::open(config.tls.as_ref(), &[config.admin], &env)?;
    let token = read_token(&config.control_plane_token_file)?;
    let client = Client::new(Some(&token), wire.client());
    let fleet = Arc::new(OwnFleet::load(&config.data, client.clone())?);
    let control_plane = Endpoints::new(client, &config.control_plane);
    let upstreams = Upstreams::new(env.clone(), wire.client());
    let settings = Live::open(&config.data, None);
    let follow = settings.clone().follow(control_plane.clone(), env.clone());
    env.tasks.spawn("settings", Arc::clone(&fleet).then(env.clone(), follow));
    let domains = Domains { s3: config.domains.clone(), websites: config.website_domains.clone() };
    let router = Router::new(env.clone(), domains, saved_table(config), upstreams, settings);
    let (table, upstreams) = (Arc::clone(&router.table), Arc::clone(&router.upstreams));
    let sync = Sync {
        env: env.clone(),
        table: Arc::clone(&table),
        control_plane: control_plane.clone(),
        data: config.data.clone(),
        fleet: Arc::clone(&fleet),
    };
    sync.start();
    let refused = |address: SocketAddr| move |why| StartError::Listen { address, why };
    let options = config.listener_options("s3");
    let proxies = config.trusted_proxies.clone();
    let name_client = move |request| proxies.name_client(request);
    let spelling = Spelling::of_s3();
    let handler = Arc::clone(&router).handler().map_response(move |answer| spelling.apply(answer));
    let public = match &config.s3_tls {
        None => None,
        Some(s3_tls) => Some(public(s3_tls, &config.data, &control_plane, &fleet, &env).await?),
    };
    let s3_tls = match config.s3_tls.as_ref().zip(public.as_ref()) {
        None => None,
        Some((S3Tls { listen, .. }, public)) => {
            let options = Options { name: "s3-tls", tls: Some(Arc::clone(&public.server)), ..options.clone() };
            Some(
                serve(&env, *listen, options, handler.clone().map_request(name_client.clone()))
                    .await
                    .map_err(refused(*listen))?,
            )
        }
    };
    let redirect = s3_tls.as_ref().filter(|_| config.s3_tls.as_ref().is_some_and(|tls| tls.redirect));
    let s3 = match redirect {
        Some(to) => {
            let redirect = redirect::to_port(to.address.port(), handler);
            serve(&env, config.s3, options, redirect.map_request(name_client)).await
        }
        None => serve(&env, config.s3, options, handler.map_request(name_client)).await,
    };
    let s3 = s3.map_err(refused(config.s3))?;
    let s3_ports = S3Ports {
        http: redirect.is_none().then_some(s3.address.port()),
        https: s3_tls.as_ref().map(|running| running.address.port()),
    };
    let console = console::start(router, config, s3_ports, public.as_ref(), &wire).await?;
    let waits = admin::waits(Arc::clone(&table));
    env.tasks.spawn("tell systemd", health::tell_systemd(Arc::clone(&waits)));
    let admin = admin::routes(metrics, waits, upstreams);
    let admin =
        serve(&env, config.admin, Options::new("admin").over(&wire), admin).await.map_err(refused(config.admin))?;
    let in_use = move || wire.in_use().into_iter().chain(public.iter().flat_map(tls::Public::in_use)).collect();
    let report =
        tls::report(Process::Router { admin: admin.address }, Some(s3.address), in_use, control_plane, env.clone());
    env.tasks.spawn("report certificates", fleet.then(env.clone(), report));
    Ok(Started { env, s3, s3_tls, console, admin, table })
}

/// TLS for clients, with the certificates of the configuration and that of a CA.
async fn public(
    config: &S3Tls,
    data: &Path,
    control_plane: &Endpoints,
    fleet: &Arc<OwnFleet>,
    env: &Env,
) -> Result<tls::Public, StartError> {
    let mut certificates = config.certificates.clone();
    if let Some(wanted) = &config.acme {
        let acme = Acme::open(wanted, data, control_plane.clone(), Arc::clone(fleet), env.clone());
        let (acme, address) = (acme.map_err(StartError::Acme)?, wanted.listen);
        let challenges = serve(env, address, Options::new("acme"), acme.challenges());
        challenges.await.map_err(|why| StartError::Listen { address, why })?;
        certificates.push(acme.files());
        env.tasks.spawn("acme", acme.run());
    }
    Ok(tls::public(&certificates, config.http2, env)?)
}

/// The saved table. If it is unusable, logs the error and starts with an empty one: the control plane will send a newer table.
fn saved_table(config: &Config) -> RoutingTable {
    let unusable = |error: &SavedError| tracing::error!(%error, "starting without a routing table");
    routing::load(&config.data).inspect_err(unusable).ok().flatten().unwrap_or_default()
}
