//! The router: finds the account's cell, streams bytes both ways, picks a healthy node.
//!
//! Knows of S3 only how a request names its bucket and key, and nothing of storage.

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

use acme::Acme;
use bulkhead_model::{RoutingTable, api::control_plane::Process};
use bulkhead_service::{
    Env,
    client::{Client, Endpoints},
    config::{ConfigError, read_token},
    health,
    http::{Handler, Options, RequestBody, Running, serve},
    settings::Live,
    shutdown,
    telemetry::Metrics,
    tls::{self, TlsError, Wire},
};
use config::{Config, S3Tls};
use console::{ConsoleFactory, S3Ports};
use futures::{FutureExt as _, future::BoxFuture};
use http::Request;
use listeners::Https;
use phases::{answer::AnswerBody, shown::ProvedConnections, vouch::Vouchers};
use routing::{FleetError, OwnFleet, SavedError, Sync, Table};
use std::{convert::Infallible, net::SocketAddr, path::Path, sync::Arc};
use tokio::sync::Semaphore;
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
    /// Set in a cell endpoint, whose table stays empty.
    endpoint: Option<Arc<endpoint::OwnCell>>,
}

impl Router {
    /// Creates a router with the table `saved` and starts to monitor the nodes of `upstreams`.
    pub fn new(env: Env, domains: Domains, saved: RoutingTable, upstreams: Upstreams, settings: Live) -> Arc<Self> {
        Arc::new(Self::build(env, domains, saved, upstreams, settings))
    }

    fn build(env: Env, domains: Domains, saved: RoutingTable, upstreams: Upstreams, settings: Live) -> Self {
        let upstreams = Arc::new(upstreams);
        let reconciled = Arc::clone(&upstreams);
        let on_publish = Box::new(move |table: &RoutingTable| reconciled.reconcile(table));
        let table = Arc::new(Table::new(saved, on_publish));
        Arc::clone(&upstreams).start_judging();
        Self {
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
            endpoint: None,
        }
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
    Console(anyhow::Error),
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

    /// The address for health, metrics and relayed requests.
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
pub fn start<'a>(
    env: Env,
    config: &'a Config,
    metrics: Metrics,
    create_console: ConsoleFactory,
) -> BoxFuture<'a, Result<Started, StartError>> {
    // Boxed, the future is compiled once here and not in every program that polls it.
    begin(env, config, metrics, create_console).boxed()
}

async fn begin(
    env: Env,
    config: &Config,
    metrics: Metrics,
    create_console: ConsoleFactory,
) -> Result<Started, StartError> {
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
    let table = Arc::clone(&router.table);
    let upstreams = Arc::clone(&router.upstreams);
    let sync = Sync {
        env: env.clone(),
        table: Arc::clone(&table),
        control_plane: control_plane.clone(),
        data: config.data.clone(),
        fleet: Arc::clone(&fleet),
    };
    sync.start();
    let public = match &config.s3_tls {
        None => None,
        Some(s3_tls) => Some(public(s3_tls, &config.data, &control_plane, &fleet, &env).await?),
    };
    let redirect = config.s3_tls.as_ref().is_some_and(|tls| tls.redirect);
    let https = config.s3_tls.as_ref().zip(public.as_ref());
    let https = https.map(|(tls, certificates)| Https { name: "s3-tls", listen: tls.listen, certificates, redirect });
    let options = config.listener_options("s3");
    let (s3, s3_tls) = listeners::start(&router, config.s3, options, &config.trusted_proxies, https).await?;
    let s3_ports = S3Ports {
        http: (!redirect).then_some(s3.address.port()),
        https: s3_tls.as_ref().map(|running| running.address.port()),
    };
    let console = console::start(Arc::clone(&router), config, create_console, s3_ports, public.as_ref(), &wire).await?;
    let waits = admin::waits(Arc::clone(&table));
    env.tasks.spawn("tell systemd", health::tell_systemd(Arc::clone(&waits)));
    let admin =
        admin::routes(metrics, waits, upstreams).merge(routing::lookup::routes(Arc::clone(&table), token.clone()));
    let admin = serve(&env, config.admin, relay::listener_options().over(&wire), relay::handler(router, &token, admin));
    let admin = admin.await.map_err(|why| StartError::Listen { address: config.admin, why })?;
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
        let acme = acme.map_err(StartError::Acme)?;
        let address = wanted.listen;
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
