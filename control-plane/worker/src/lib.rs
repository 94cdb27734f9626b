//! A transfer worker: polls the control plane's leader for jobs, runs them, and reports their state.
//!
//! A worker stores nothing, and reaches cells only with the tickets of its jobs. The control plane runs the same
//! [tasks](task::Task) in its built-in worker. This crate must not use the directory.

pub mod backups;
mod config;
pub mod execute;
mod jobs;
#[cfg(test)]
mod jobs_tests;
pub mod limits;
pub mod moves;
pub mod program;
pub mod replication;
pub mod standbys;
pub mod task;
mod tasks;
pub mod wire;

pub use config::Config;

use crate::{
    execute::Kind,
    limits::{
        SHUTDOWN_TIMEOUT,
        workers::{POLL_WAIT, RECONNECT_PAUSE, REQUEST_TIMEOUT},
    },
    wire::{POLL_PATH, REPORT_PATH, WorkerOrders, WorkerPoll},
};
use bulkhead_service::{
    Env,
    client::{Client, ClientError, Endpoints},
    config::{ConfigError, read_token},
    health,
    http::{self, Options, Running},
    shutdown,
    telemetry::Metrics,
    tls::{TlsError, Wire},
};
use futures::{FutureExt as _, future::BoxFuture};
use jobs::Jobs;
use serde::{Serialize, de::DeserializeOwned};
use std::{net::SocketAddr, sync::Arc};
use tokio::time::sleep;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen on {address}: {why}")]
    Listen { address: SocketAddr, why: std::io::Error },
}

/// A running worker.
pub struct Worker {
    env: Env,
    admin: Running,
}

impl Worker {
    /// # Errors
    /// [`StartError`]. An unreachable control plane is not an error.
    pub fn start(config: Config, env: Env, metrics: Metrics) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with(tasks::KINDS, config, env, metrics).boxed()
    }

    /// Starts a worker that runs only the given kinds of tasks.
    ///
    /// # Errors
    /// As for [`Worker::start`].
    pub async fn start_with(
        kinds: &'static [Kind],
        config: Config,
        env: Env,
        metrics: Metrics,
    ) -> Result<Self, StartError> {
        let token = read_token(&config.token_file)?;
        let address = config.admin;
        let wire = Wire::open(config.tls.as_ref(), &[address], &env)?;
        let jobs = Jobs::new(kinds, Client::new(None, wire.client()), env.clone());
        let watched = Arc::clone(&jobs);
        let waits: health::Waits =
            Arc::new(move || Vec::from_iter((!watched.has_connected()).then(|| "the control plane".to_owned())));
        let routes = health::routes(metrics, Arc::clone(&waits));
        let admin = http::serve(&env, address, Options::new("admin").over(&wire), routes).await;
        let admin = admin.map_err(|why| StartError::Listen { address, why })?;
        env.tasks.spawn("tell systemd", health::tell_systemd(waits));
        let nodes = Endpoints::new(Client::new(Some(&token), wire.client()), &config.control_plane);
        let leader = Leader { nodes, config: Config { admin: admin.address, ..config }, jobs };
        let stopping = env.tasks.stopping();
        let instance = env.rng.u64();
        env.tasks.spawn("follow the control plane", async move {
            tokio::select! {
                biased;
                () = stopping.cancelled() => {}
                () = leader.poll(instance) => {}
                () = leader.report() => {}
                () = leader.expire() => {}
            }
        });
        Ok(Self { env, admin })
    }

    pub async fn stop(self) {
        shutdown::drain(&self.env, vec![self.admin], SHUTDOWN_TIMEOUT).await;
    }
}

/// The worker's side of its connection to the leader.
struct Leader {
    nodes: Endpoints,
    config: Config,
    jobs: Arc<Jobs>,
}

impl Leader {
    /// The other nodes answer `503`, which makes the client try the next one.
    async fn call<Q: Serialize, A: DeserializeOwned>(&self, route: &str, body: &Q) -> Result<A, ClientError> {
        let timeout = self.config.control_plane.iter().map(|_| REQUEST_TIMEOUT).sum();
        // A valid name needs no escaping.
        let path = route.replace("{name}", &self.config.name);
        self.nodes.repeatable(::http::Method::POST, &path, Some(body), timeout).await
    }

    async fn poll(&self, instance: u64) {
        let Config { region, admin, .. } = self.config.clone();
        let build = bulkhead_service::build::own().to_owned();
        let mut poll = WorkerPoll { region, admin, build, instance, connection: None, received: 0 };
        let mut logged = None;
        loop {
            match self.call::<_, WorkerOrders>(POLL_PATH, &poll).await {
                Ok(answer) => {
                    let is_new = poll.connection.replace(answer.connection) != Some(answer.connection);
                    if logged.take().is_some() || is_new {
                        tracing::info!("connected to the control plane");
                    }
                    poll.received = answer.orders.len() as u64 + if is_new { 0 } else { poll.received };
                    self.jobs.apply(is_new, answer.orders);
                }
                Err(error) => {
                    if logged.replace(error.status()) != Some(error.status()) {
                        tracing::warn!(%error, "cannot get jobs from the control plane; will retry");
                    }
                    sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    async fn report(&self) {
        loop {
            let reports = self.jobs.unsent().await;
            match self.call(REPORT_PATH, &reports).await {
                Ok(()) => self.jobs.sent(reports),
                Err(error) => {
                    tracing::debug!(%error, "cannot report to the control plane; will retry");
                    sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    async fn expire(&self) {
        loop {
            self.jobs.expire();
            sleep(POLL_WAIT).await;
        }
    }
}
