//! Simulates the calls that idle routers and nodes make to the control plane.

use crate::{MACHINE_TOKEN, TIMEOUT, cells::MockFleet, processes::Processes};
use anyhow::Result;
use bulkhead_model::api::{
    control_plane::{FleetProcess, RoutingChanges},
    endpoint::{ROUTE_LOOKUP_PATH, RouteLookup},
};
use bulkhead_service::{
    auth::Token,
    client::{Client, FailoverClient},
    settings::LiveSettings,
    tls,
};
use http::Method;
use serde::de::IgnoredAny;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout_at},
};

/// A router periodically checks the digest of its routing table, and a node periodically fetches the list of routers.
/// These two intervals match those of the real router and node.
const DIGEST_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const ROUTER_LIST_POLL_INTERVAL: Duration = Duration::from_secs(20);

/// Starts the tasks that imitate routers and nodes. Returns, for each simulated router, a receiver of its routing table
/// version.
pub async fn start(
    fleet: &Arc<MockFleet>,
    processes: &Processes,
    router_count: usize,
) -> Result<Vec<watch::Receiver<u64>>> {
    let env = &fleet.env;
    let token = Token::new(MACHINE_TOKEN)?;
    let version = processes.router_table_version(fleet).await?;
    let new_control_plane_client = || FailoverClient::new(Client::new(Some(&token), None), &[processes.api_address]);
    let (senders, versions): (Vec<_>, _) = (0..router_count).map(|_| watch::channel(version)).unzip();

    for version_sender in senders {
        let address = fleet.listen(None).await?;
        spawn_until_stopped(
            fleet,
            tls::report_certificates_until_stopped(
                FleetProcess::Router { admin_address: address },
                Some(address),
                Vec::new,
                new_control_plane_client(),
                env.clone(),
            ),
        );
        spawn_until_stopped(fleet, poll_routing_changes(Arc::clone(fleet), new_control_plane_client(), version_sender));
    }

    let node_cell_ids = fleet.cells.iter().flat_map(|cell| [Some(&cell.id); 3]);
    let shared_client = new_control_plane_client();
    for (number, cell) in node_cell_ids.chain(vec![None; router_count]).enumerate() {
        let settings = LiveSettings::open(&processes.dir.path().join(format!("settings/{number}")), cell.cloned());
        spawn_until_stopped(fleet, settings.poll_until_stopped(new_control_plane_client(), env.clone()));
        if let Some(cell) = cell.cloned() {
            spawn_until_stopped(
                fleet,
                poll_router_list(Arc::clone(fleet), shared_client.clone(), RouteLookup { cell, accounts: Vec::new() }),
            );
        }

        // Stagger the starts, because real processes do not all start at the same instant.
        sleep(Duration::from_millis(1)).await;
    }

    Ok(versions)
}

fn spawn_until_stopped(fleet: &MockFleet, work: impl Future<Output = ()> + Send + 'static) {
    let stop_token = fleet.env.tasks.stop_token();
    fleet.env.tasks.spawn("stand-in", async move { stop_token.run_until_cancelled(work).await.unwrap_or_default() });
}

async fn poll_routing_changes(
    fleet: Arc<MockFleet>,
    control_plane: FailoverClient,
    version_sender: watch::Sender<u64>,
) {
    let mut next_digest_check_at = fleet.env.clock.now() + fleet.env.rng.jitter(DIGEST_CHECK_INTERVAL);
    loop {
        let version = *version_sender.borrow();
        let path = format!("/v1/routing/changes?after={version}");
        match timeout_at(
            next_digest_check_at,
            control_plane.call_json(Method::GET, &path, None::<&()>, 2 * DIGEST_CHECK_INTERVAL),
        )
        .await
        {
            Ok(Ok(RoutingChanges { needs_full_table: false, changes, .. })) => {
                version_sender.send_replace(changes.last().map_or(version, |last| last.version));
            }
            Ok(_) => {
                fleet.count_call("failed polls of the routing feed");
                sleep(Duration::from_secs(1)).await;
            }
            Err(_) => {
                let path = format!("/v1/routing/digest?after={version}");
                let digest: Result<IgnoredAny, _> =
                    control_plane.call_json(Method::GET, &path, None::<&()>, TIMEOUT).await;
                fleet.count_call(if digest.is_ok() { "digests sent to routers" } else { "failed digests" });
                next_digest_check_at += DIGEST_CHECK_INTERVAL;
            }
        }
    }
}

async fn poll_router_list(fleet: Arc<MockFleet>, control_plane: FailoverClient, lookup: RouteLookup) {
    sleep(fleet.env.rng.jitter(ROUTER_LIST_POLL_INTERVAL)).await;
    loop {
        let routes: Result<IgnoredAny, _> =
            control_plane.call_json(Method::POST, ROUTE_LOOKUP_PATH, Some(&lookup), TIMEOUT).await;
        fleet.count_call(if routes.is_ok() { "router lists sent to nodes" } else { "failed router lists" });
        sleep(ROUTER_LIST_POLL_INTERVAL).await;
    }
}
