//! An authoritative DNS server that resolves `ACCOUNT.zone` to the healthy endpoint nodes of the account's cell.
//!
//! Queries are answered from memory. The zone and the routing table come from the control plane and are saved, and
//! health comes from the nodes themselves, so the server needs neither routers nor the control plane to keep running.

mod authority;
pub mod command;
pub mod config;
mod limits;
mod listeners;
mod message;
mod nodes;
#[cfg(test)]
mod tests;
mod zone;

use anyhow::Context as _;
use authority::Authority;
use bulkhead_router::routing::{self, OwnFleet, Table};
use bulkhead_service::{
    Env,
    client::{Client, Endpoints},
    config::read_token,
    health::{self, Waits},
    http::{Options, Running, serve},
    telemetry::Metrics,
    tls::Wire,
};
use config::Config;
use nodes::Nodes;
use std::sync::Arc;
use zone::CurrentZone;

/// Starts the server from its saved state, and returns the admin listener.
async fn start(env: &Env, config: &Config, metrics: Metrics) -> anyhow::Result<Running> {
    let wire = Wire::open(config.tls.as_ref(), &[config.admin], env)?;
    let client = Client::new(Some(&read_token(&config.control_plane_token_file)?), wire.client());
    let fleet = Arc::new(OwnFleet::load(&config.data, client.clone())?);
    let control_plane = Endpoints::new(client.clone(), &config.control_plane);

    let saved = routing::load(&config.data).unwrap_or_else(|error| {
        tracing::error!(%error, "starting without a routing table");
        None
    });
    let table = Arc::new(Table::new(saved.unwrap_or_default(), Box::new(|_| {})));
    let zone = CurrentZone::load(&config.data);
    let nodes = Nodes::start(env, Arc::clone(&table), nodes::http_probe(client));
    let authority = Arc::new(Authority { zone: zone.clone(), table: Arc::clone(&table), nodes, rng: env.rng.clone() });
    for &address in &config.listen {
        listeners::start(env, address, &authority).await.with_context(|| format!("cannot listen on {address}"))?;
    }

    let follow = zone.follow(env.clone(), control_plane.clone(), config.data.clone());
    spawn_until_stopped(env, "zone", Arc::clone(&fleet).then(env.clone(), follow));
    routing::Sync { env: env.clone(), table, control_plane, data: config.data.clone(), fleet }.start();

    let waits: Waits = Arc::new(move || authority.waits_for());
    spawn_until_stopped(env, "tell systemd", health::tell_systemd(Arc::clone(&waits)));
    let admin = serve(env, config.admin, Options::new("admin").over(&wire), health::routes(metrics, waits));
    admin.await.with_context(|| format!("cannot listen on {}", config.admin))
}

/// Spawns a task that is cancelled at shutdown.
fn spawn_until_stopped(env: &Env, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    let stopping = env.tasks.stopping();
    env.tasks.spawn(name, async move {
        stopping.run_until_cancelled(work).await;
    });
}
