//! A transfer worker: polls the control plane's leader for jobs, runs them, and reports their state.
//!
//! A worker stores nothing, and can call cells only with the tickets (temporary permissions) that come with its jobs.
//! The control plane runs the same [tasks](task::Task) in its built-in worker. This crate must not use the control
//! plane's database.

pub mod backups;
mod config;
pub mod execute;
mod jobs;
#[cfg(test)]
mod jobs_tests;
pub mod limits;
pub mod messages;
pub mod moves;
pub mod program;
pub mod replication;
pub mod standbys;
pub mod task;
mod task_kinds;
mod upgrade;

pub use config::Config;

use crate::{
    execute::TaskKind,
    limits::{
        SHUTDOWN_TIMEOUT,
        workers::{LONG_POLL_TIMEOUT, RECONNECT_PAUSE, REQUEST_TIMEOUT},
    },
    messages::{POLL_PATH, REPORT_PATH, WorkerOrders, WorkerPoll},
};
use bulkhead_service::{
    Env,
    access::{Gate, Listener, Role},
    auth::Token,
    client::{Client, ClientError, FailoverClient},
    config::ConfigError,
    health,
    http::{self, ListenerOptions, ServerHandle},
    shutdown,
    telemetry::Metrics,
    tls::{TlsError, TransportSecurity},
};
use futures::{FutureExt as _, future::BoxFuture};
use jobs::RunningJobs;
use serde::{Serialize, de::DeserializeOwned};
use std::{net::SocketAddr, sync::Arc};
use tokio::time::sleep;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen on {address}: {reason}")]
    Listen { address: SocketAddr, reason: std::io::Error },
}

/// A running worker.
pub struct Worker {
    env: Env,
    admin_server: ServerHandle,
}

impl Worker {
    /// Starts the worker.
    ///
    /// # Errors
    /// Returns a [`StartError`]. An unreachable control plane is not an error.
    pub fn start(config: Config, env: Env, metrics: Metrics) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with_task_kinds(task_kinds::KINDS, config, env, metrics).boxed()
    }

    /// Starts a worker that runs only the given kinds of tasks.
    ///
    /// # Errors
    /// As for [`Worker::start`].
    pub async fn start_with_task_kinds(
        kinds: &'static [TaskKind],
        config: Config,
        env: Env,
        metrics: Metrics,
    ) -> Result<Self, StartError> {
        let token = Token::watch(&config.token_file)?;
        let address = config.admin;
        let transport = TransportSecurity::open_as(Some(Role::Worker), config.tls.as_ref(), &[address], &env)?;
        let jobs = RunningJobs::new(kinds, Client::new(None, transport.client_config()), env.clone());
        let readiness_jobs = Arc::clone(&jobs);
        let readiness_check: health::ReadinessCheck =
            Arc::new(move || Vec::from_iter((!readiness_jobs.has_connected()).then(|| "the control plane".to_owned())));
        let gate = Gate::new(Listener::WorkerAdmin, &Token::retired_machine_token());
        let routes = health::routes(metrics, Arc::clone(&readiness_check));
        let admin_server =
            http::serve(&env, address, ListenerOptions::new("admin").with_transport_security(&transport, gate), routes)
                .await;
        let admin_server = admin_server.map_err(|reason| StartError::Listen { address, reason })?;
        env.tasks.spawn("tell systemd", health::notify_systemd(readiness_check));

        let control_plane_client =
            FailoverClient::new(Client::new(Some(&token), transport.client_config()), &config.control_plane);
        let leader_client =
            LeaderClient { control_plane_client, config: Config { admin: admin_server.address, ..config }, jobs };
        let shutdown_token = env.tasks.stop_token();
        let instance_id = env.rng.u64();
        env.tasks.spawn("follow the control plane", async move {
            tokio::select! {
                biased;
                () = shutdown_token.cancelled() => {}
                () = leader_client.poll_loop(instance_id) => {}
                () = leader_client.report_loop() => {}
                () = leader_client.expiry_loop() => {}
            }
        });

        Ok(Self { env, admin_server })
    }

    pub async fn stop(self) {
        shutdown::drain_servers_and_stop_tasks(&self.env, vec![self.admin_server], SHUTDOWN_TIMEOUT).await;
    }
}

/// The worker's side of its connection to the control plane's leader.
struct LeaderClient {
    control_plane_client: FailoverClient,
    config: Config,
    jobs: Arc<RunningJobs>,
}

impl LeaderClient {
    /// Calls the leader. The other nodes respond with `503`, which makes the client try the next node.
    async fn call<Q: Serialize, A: DeserializeOwned>(&self, route: &str, body: &Q) -> Result<A, ClientError> {
        let timeout = self.config.control_plane.iter().map(|_| REQUEST_TIMEOUT).sum();
        // The worker's name has been validated, so it needs no URL escaping.
        let path = route.replace("{name}", &self.config.name);
        self.control_plane_client.call_json_idempotent(::http::Method::POST, &path, Some(body), timeout).await
    }

    async fn poll_loop(&self, instance_id: u64) {
        let Config { region, admin, .. } = self.config.clone();
        let build = bulkhead_service::build::current_build().to_owned();
        let mut poll = WorkerPoll { region, admin, build, instance_id, connection_id: None, received_order_count: 0 };
        let mut last_logged_status = None;
        loop {
            match self.call::<_, WorkerOrders>(POLL_PATH, &poll).await {
                Ok(response) => {
                    let is_new_connection =
                        poll.connection_id.replace(response.connection_id) != Some(response.connection_id);
                    if last_logged_status.take().is_some() || is_new_connection {
                        tracing::info!("connected to the control plane");
                    }
                    poll.received_order_count =
                        response.orders.len() as u64 + if is_new_connection { 0 } else { poll.received_order_count };
                    self.jobs.apply_orders(is_new_connection, response.orders);
                }
                Err(error) => {
                    if last_logged_status.replace(error.status()) != Some(error.status()) {
                        tracing::warn!(%error, "cannot get jobs from the control plane; will retry");
                    }
                    sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    async fn report_loop(&self) {
        loop {
            let reports = self.jobs.next_report_batch().await;
            match self.call(REPORT_PATH, &reports).await {
                Ok(()) => self.jobs.mark_sent(reports),
                Err(error) => {
                    tracing::debug!(%error, "cannot report to the control plane; will retry");
                    sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    async fn expiry_loop(&self) {
        loop {
            self.jobs.stop_expired_jobs();
            sleep(LONG_POLL_TIMEOUT).await;
        }
    }
}
