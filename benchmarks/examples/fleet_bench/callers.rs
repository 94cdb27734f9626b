//! Simulates the calls that idle routers and nodes make to the control plane.

use crate::{TIMEOUT, TOKEN, cells::MockFleet, processes::Processes};
use anyhow::Result;
use bulkhead_model::api::{
    control_plane::{FleetProcess, RoutingChanges},
    endpoint::{LOOKUP_PATH, RouteLookup},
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

/// These intervals match the router's `DIGEST_CHECK_INTERVAL` and the node's `DISCOVERY_INTERVAL`.
const DIGEST_INTERVAL: Duration = Duration::from_secs(60);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(20);

/// Starts the tasks that imitate routers and nodes. Returns, for each simulated router, a receiver of its routing table
/// version.
pub async fn start(
    fleet: &Arc<MockFleet>,
    processes: &Processes,
    router_count: usize,
) -> Result<Vec<watch::Receiver<u64>>> {
    let env = &fleet.env;
    let token = Token::new(TOKEN)?;
    let version = processes.router_table_version(fleet).await?;
    let connect = || FailoverClient::new(Client::new(Some(&token), None), &[processes.api_address]);
    let (senders, versions): (Vec<_>, _) = (0..router_count).map(|_| watch::channel(version)).unzip();

    for version_sender in senders {
        let address = fleet.listen(None).await?;
        spawn(
            fleet,
            tls::report_until_stopped(
                FleetProcess::Router { admin: address },
                Some(address),
                Vec::new,
                connect(),
                env.clone(),
            ),
        );
        spawn(fleet, follow_table(Arc::clone(fleet), connect(), version_sender));
    }

    let node_cell_ids = fleet.cells.iter().flat_map(|cell| [Some(&cell.id); 3]);
    let shared_client = connect();
    for (number, cell) in node_cell_ids.chain(vec![None; router_count]).enumerate() {
        let settings = LiveSettings::open(&processes.dir.path().join(format!("settings/{number}")), cell.cloned());
        spawn(fleet, settings.poll_until_stopped(connect(), env.clone()));
        if let Some(cell) = cell.cloned() {
            spawn(
                fleet,
                list_routers(Arc::clone(fleet), shared_client.clone(), RouteLookup { cell, accounts: Vec::new() }),
            );
        }

        // Stagger the starts, because real processes do not all start at the same instant.
        sleep(Duration::from_millis(1)).await;
    }

    Ok(versions)
}

fn spawn(fleet: &MockFleet, work: impl Future<Output = ()> + Send + 'static) {
    let stopping = fleet.env.tasks.stop_token();
    fleet.env.tasks.spawn("stand-in", async move { stopping.run_until_cancelled(work).await.unwrap_or_default() });
}

async fn follow_table(fleet: Arc<MockFleet>, control_plane: FailoverClient, version_sender: watch::Sender<u64>) {
    let mut next_digest_at = fleet.env.clock.now() + fleet.env.rng.jitter(DIGEST_INTERVAL);
    loop {
        let version = *version_sender.borrow();
        let path = format!("/v1/routing/changes?after={version}");
        match timeout_at(next_digest_at, control_plane.call_json(Method::GET, &path, None::<&()>, 2 * DIGEST_INTERVAL))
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
                next_digest_at += DIGEST_INTERVAL;
            }
        }
    }
}

async fn list_routers(fleet: Arc<MockFleet>, control_plane: FailoverClient, lookup: RouteLookup) {
    sleep(fleet.env.rng.jitter(DISCOVERY_INTERVAL)).await;
    loop {
        let routes: Result<IgnoredAny, _> =
            control_plane.call_json(Method::POST, LOOKUP_PATH, Some(&lookup), TIMEOUT).await;
        fleet.count_call(if routes.is_ok() { "router lists sent to nodes" } else { "failed router lists" });
        sleep(DISCOVERY_INTERVAL).await;
    }
}
