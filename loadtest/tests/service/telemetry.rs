//! Tests that one write gives one trace, with spans from the router and all nodes that store the object.

use crate::support::{
    collector::Collector,
    fleet::Fleet,
    suite::{Case, Verdict},
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{
    client::{PayloadHash, Put, Session},
    clock,
    faults::{ListedProcess, Role},
    scenario::first_bucket,
};
use futures::FutureExt;
use std::{collections::BTreeSet, fs, net::SocketAddr, path::Path, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(30);

pub const CASES: &[Case] = &[("one_trace_spans_router_leader_and_replicas", |fleet| trace(fleet).boxed_local())];

async fn trace(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let collector = Collector::start().await?;
    export_to(fleet, collector.address()).await?;
    let (target, _) = fleet.site.new_account("traced").await?;
    first_bucket(&target, "traced").await?;
    // Large enough to be stored as chunks on all replicas.
    let put = Put::generated("traced", "traced", 1, 6 << 20);
    Session::new(target, PayloadHash::Signed).put(&put).await.required("the traced write")?;
    counts_by_variant(fleet).await?;
    let mut best = BTreeSet::new();
    let complete = clock::wait_until(TIMEOUT, async || {
        for places in collector.traces().into_values() {
            if places.len() > best.len() {
                best = places;
            }
        }
        spans_all(&best)
    })
    .await;
    ensure!(complete, "no trace spans the router and three nodes; the widest has {best:?}");
    println!("one trace id in {best:?}");
    Ok(Verdict::Passed)
}

/// Checks that the router's request counter has a label with the variant of a setting, which shows the effect of a change.
async fn counts_by_variant(fleet: &Fleet) -> anyhow::Result<()> {
    let routers = fleet.cluster().of(Role::Router, None).await?;
    let admin = routers.first().context("there is a router")?.listener("admin")?;
    let metrics = admin.get("/metrics").await.context("the router has no metrics")?;
    let is_counted =
        |line: &str| line.starts_with("requests{") && line.contains("second_tries=\"all\"") && line.contains("2xx");
    ensure!(metrics.lines().any(is_counted), "no request is counted under the default variant:\n{metrics}");
    Ok(())
}

/// Whether a trace has spans of the router and of three nodes: the leader and the replicas.
fn spans_all(places: &BTreeSet<String>) -> bool {
    let of = |service: &str| places.iter().filter(|place| place.starts_with(service)).count();
    of("bulkhead-router") == 1 && of("bulkhead-cell") == 3
}

/// Configures the router and the nodes to export to the collector, and restarts them.
async fn export_to(fleet: &Fleet, collector: SocketAddr) -> anyhow::Result<()> {
    let rows = fleet.cluster().list().await?;
    let traced: Vec<&ListedProcess> = rows.iter().filter(|row| matches!(row.role, Role::Router | Role::Cell)).collect();
    for row in &traced {
        let position = row.argv.iter().position(|argument| argument == "--config").context("no --config")?;
        let file = Path::new(row.argv.get(position + 1).context("--config names no file")?);
        let text = fs::read_to_string(file)?;
        fs::write(file, with_endpoint(&text, collector))?;
        fleet.cluster().kill(&[&row.name]).await?;
        fleet.cluster().start(&row.name).await?;
    }
    fleet.cluster().expect_ready(TIMEOUT, "not ready with telemetry").await
}

fn with_endpoint(config: &str, collector: SocketAddr) -> String {
    let setting = format!("[telemetry]\notlp_endpoint = \"http://{collector}\"");
    let kept: Vec<&str> = config.lines().filter(|line| !line.starts_with("otlp_endpoint")).collect();
    let kept = kept.join("\n");
    if kept.contains("[telemetry]") { kept.replace("[telemetry]", &setting) } else { format!("{kept}\n{setting}\n") }
}
