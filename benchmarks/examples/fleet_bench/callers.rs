//! The calls that idle routers and nodes make to the control plane.

use crate::{TIMEOUT, TOKEN, cells::StandIns, processes::Processes};
use anyhow::Result;
use bulkhead_model::api::{
    control_plane::{Changes, Process},
    endpoint::{LOOKUP_PATH, RouteLookup},
};
use bulkhead_service::{
    auth::Token,
    client::{Client, Endpoints},
    settings::Live,
    tls,
};
use http::Method;
use serde::de::IgnoredAny;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout_at},
};

/// The router's `REFETCH_EVERY` and the node's `DISCOVERY_INTERVAL`.
const DIGEST_EVERY: Duration = Duration::from_secs(60);
const DISCOVERY_EVERY: Duration = Duration::from_secs(20);

/// Returns the version of each stand-in router's table.
pub async fn start(fleet: &Arc<StandIns>, real: &Processes, routers: usize) -> Result<Vec<watch::Receiver<u64>>> {
    let env = &fleet.env;
    let token = Token::new(TOKEN)?;
    let version = real.router_version(fleet).await?;
    let connect = || Endpoints::new(Client::new(Some(&token), None), &[real.api]);
    let (senders, versions): (Vec<_>, _) = (0..routers).map(|_| watch::channel(version)).unzip();
    for version in senders {
        let address = fleet.listen(None).await?;
        spawn(fleet, tls::report(Process::Router { admin: address }, Some(address), Vec::new, connect(), env.clone()));
        spawn(fleet, follow_table(Arc::clone(fleet), connect(), version));
    }
    let nodes = fleet.cells.iter().flat_map(|cell| [Some(&cell.id); 3]);
    let shared = connect();
    for (number, cell) in nodes.chain(vec![None; routers]).enumerate() {
        let settings = Live::open(&real.dir.path().join(format!("settings/{number}")), cell.cloned());
        spawn(fleet, settings.follow(connect(), env.clone()));
        if let Some(cell) = cell.cloned() {
            spawn(fleet, list_routers(Arc::clone(fleet), shared.clone(), RouteLookup { cell, accounts: Vec::new() }));
        }
        // Real processes do not start in the same instant.
        sleep(Duration::from_millis(1)).await;
    }
    Ok(versions)
}

fn spawn(fleet: &StandIns, work: impl Future<Output = ()> + Send + 'static) {
    let stopping = fleet.env.tasks.stopping();
    fleet.env.tasks.spawn("stand-in", async move { stopping.run_until_cancelled(work).await.unwrap_or_default() });
}

async fn follow_table(fleet: Arc<StandIns>, control_plane: Endpoints, known: watch::Sender<u64>) {
    let mut digest_at = fleet.env.clock.now() + fleet.env.rng.jitter(DIGEST_EVERY);
    loop {
        let version = *known.borrow();
        let path = format!("/v1/routing/changes?after={version}");
        match timeout_at(digest_at, control_plane.json(Method::GET, &path, None::<&()>, 2 * DIGEST_EVERY)).await {
            Ok(Ok(Changes { reset: false, changes, .. })) => {
                known.send_replace(changes.last().map_or(version, |last| last.version));
            }
            Ok(_) => {
                fleet.count("failed polls of the routing feed");
                sleep(Duration::from_secs(1)).await;
            }
            Err(_) => {
                let path = format!("/v1/routing/digest?after={version}");
                let digest: Result<IgnoredAny, _> = control_plane.json(Method::GET, &path, None::<&()>, TIMEOUT).await;
                fleet.count(if digest.is_ok() { "digests sent to routers" } else { "failed digests" });
                digest_at += DIGEST_EVERY;
            }
        }
    }
}

async fn list_routers(fleet: Arc<StandIns>, control_plane: Endpoints, lookup: RouteLookup) {
    sleep(fleet.env.rng.jitter(DISCOVERY_EVERY)).await;
    loop {
        let routes: Result<IgnoredAny, _> = control_plane.json(Method::POST, LOOKUP_PATH, Some(&lookup), TIMEOUT).await;
        fleet.count(if routes.is_ok() { "router lists sent to nodes" } else { "failed router lists" });
        sleep(DISCOVERY_EVERY).await;
    }
}
