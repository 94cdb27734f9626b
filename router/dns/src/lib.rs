//! An authoritative DNS server that resolves `ACCOUNT.zone` to the healthy nodes of the cell that serves the account.
//!
//! Queries are answered from memory. The zone and the routing table come from the control plane and are saved on disk,
//! and the server probes the nodes itself. It therefore keeps working without routers and without the control plane.

mod authority;
pub mod command;
pub mod config;
mod limits;
mod listeners;
mod message;
mod node_tracker;
#[cfg(test)]
mod tests;
mod zone;

use anyhow::Context as _;
use authority::Authority;
use bulkhead_router::routing::{self, FleetMembership, SharedRoutingTable};
use bulkhead_service::{
    Env,
    access::{Gate, Listener, Role},
    auth::Token,
    client::{Client, FailoverClient},
    health::{self, ReadinessCheck},
    http::{ListenerOptions, ServerHandle, serve},
    telemetry::Metrics,
    tls::TransportSecurity,
};
use config::Config;
use node_tracker::NodeTracker;
use std::sync::Arc;
use zone::CurrentZone;

/// Starts the DNS server from its saved state. Returns the HTTP server for health checks and metrics.
async fn start(env: &Env, config: &Config, metrics: Metrics) -> anyhow::Result<ServerHandle> {
    let transport_security = TransportSecurity::open_as(Some(Role::Dns), config.tls.as_ref(), &[config.admin], env)?;
    let token = Token::watch_machine_token(&config.control_plane_token_file)?;
    let client = Client::new(Some(&token), transport_security.client_config());
    let fleet_membership = Arc::new(FleetMembership::load(&config.data, client.clone())?);
    let control_plane = FailoverClient::new(client.clone(), &config.control_plane);

    let saved_routing_table = routing::load(&config.data).unwrap_or_else(|error| {
        tracing::error!(%error, "starting without a routing table");
        None
    });

    let routing_table = Arc::new(SharedRoutingTable::new(saved_routing_table.unwrap_or_default(), Box::new(|_| {})));
    let zone = CurrentZone::load(&config.data);
    let node_tracker = NodeTracker::start(env, Arc::clone(&routing_table), node_tracker::http_probe(client));
    let authority = Arc::new(Authority {
        zone: zone.clone(),
        routing_table: Arc::clone(&routing_table),
        node_tracker,
        clock: env.clock.clone(),
        rng: env.rng.clone(),
    });
    for &address in &config.listen {
        listeners::start(env, address, &authority).await.with_context(|| format!("cannot listen on {address}"))?;
    }

    let zone_sync = zone.keep_updated(env.clone(), control_plane.clone(), config.data.clone());
    spawn_until_stopped(
        env,
        "zone",
        Arc::clone(&fleet_membership).run_when_control_plane_allowed(env.clone(), zone_sync),
    );
    routing::TableSync {
        env: env.clone(),
        table: routing_table,
        control_plane,
        data_dir: config.data.clone(),
        fleet_membership,
    }
    .start();

    let readiness_check: ReadinessCheck = Arc::new(move || authority.unmet_readiness_conditions());
    spawn_until_stopped(env, "tell systemd", health::notify_systemd(Arc::clone(&readiness_check)));
    let admin_server = serve(
        env,
        config.admin,
        ListenerOptions::new("admin")
            .with_transport_security(&transport_security, Gate::new(Listener::DnsAdmin, &token)),
        health::routes(metrics, readiness_check),
    );

    admin_server.await.with_context(|| format!("cannot listen on {}", config.admin))
}

/// Spawns a task that is cancelled at shutdown.
fn spawn_until_stopped(env: &Env, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    let stop_token = env.tasks.stop_token();
    env.tasks.spawn(name, async move {
        stop_token.run_until_cancelled(work).await;
    });
}
