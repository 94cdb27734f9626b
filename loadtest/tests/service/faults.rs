//! Short runs of each fault scenario: kills, races while leaders die, power cuts, crashes, partitions, flipped bits, and a full cell. The long
//! runs, which also check how fast a cell recovers, are `make chaos`, `make crash` and similar.

use crate::support::{
    fleet::Fleet,
    program::loadtest,
    suite::{Case, Verdict},
};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{
    faults::{ClusterOptions, PrivateCluster, binaries},
    powercut::works_here,
};
use futures::FutureExt;
use std::{fs, time::Duration};

pub const CASES: &[Case] = &[
    ("nothing_acknowledged_is_lost_in_a_short_drill", |fleet| {
        loadtest(fleet, &["chaos", "--short", "--pause-max", "30"]).boxed_local()
    }),
    ("racers_have_exactly_one_winner_while_leaders_die", |fleet| {
        loadtest(fleet, &["racers", "--kill-leader", "--rounds", "1"]).boxed_local()
    }),
    ("acknowledged_objects_survive_power_cuts", |fleet| power_cuts(fleet).boxed_local()),
    ("router_and_control_plane_start_after_a_power_cut", |_| power_cut_outside_cells().boxed_local()),
    ("acknowledged_objects_survive_crashes_at_named_points", |fleet| {
        loadtest(fleet, &["crash", "--private-cluster", "--rounds", "3"]).boxed_local()
    }),
    ("acknowledged_objects_survive_partitions", |fleet| partitions(fleet).boxed_local()),
    ("every_object_reads_back_whole_with_a_node_down_and_another_damaged", |fleet| {
        loadtest(fleet, &["corrupt", "--private-cluster", "--short"]).boxed_local()
    }),
    ("a_cell_takes_just_what_it_declares_and_goes_on_after_deletions", |fleet| {
        loadtest(fleet, &["fill", "--private-cluster", "--short"]).boxed_local()
    }),
];

/// For a control plane of three nodes, and S3 with TLS.
pub const CASES_OF_OPERATORS: &[Case] =
    &[("each_fault_is_named_by_the_health_and_ended_by_its_runbook", |fleet| runbooks(fleet).boxed_local())];

/// Those faults that end within seconds. However slow the machine is, they are named.
async fn runbooks(fleet: &Fleet) -> anyhow::Result<Verdict> {
    const QUICK: &str = "node,cell,router,control-plane,clock,certificate,stamp";
    loadtest(fleet, &["runbooks", "--within", "100", "--only", QUICK]).await
}

async fn power_cuts(fleet: &Fleet) -> anyhow::Result<Verdict> {
    if let Err(error) = works_here() {
        return Ok(Verdict::Skipped(format!("no file system can be mounted: {error:#}")));
    }
    loadtest(fleet, &["powercut", "--private-cluster", "--rounds", "2"]).await
}

/// The two rounds above hit only nodes.
async fn power_cut_outside_cells() -> anyhow::Result<Verdict> {
    const ROUTER: &[&str] = &["router-1"];
    if let Err(error) = works_here() {
        return Ok(Verdict::Skipped(format!("no file system can be mounted: {error:#}")));
    }
    let options = ClusterOptions { power: Some(1), small: true, ..ClusterOptions::default() };
    let mut private = PrivateCluster::up_on(&binaries()?, options).await?;
    let dir = private.data().join("router-1");
    private.cluster().kill(ROUTER).await?;
    // A cut may spare what was not synced, so there are many.
    for _ in 0..12 {
        // Without its files, a router is ready only when it has saved the id of its fleet anew.
        for file in ["routing.table", "fleet"].map(|name| dir.join(name)).iter().filter(|file| file.exists()) {
            fs::remove_file(file)?;
        }
        start(&private, ROUTER).await?;
        let fleet = fs::read(dir.join("fleet")).context("the router has saved no id of its fleet")?;
        cut(&mut private, ROUTER).await?;
        ensure!(fs::read(dir.join("fleet")).ok() == Some(fleet), "the router has lost the id of its fleet");
    }
    cut(&mut private, &["control-plane-1"]).await?;
    start(&private, &["control-plane-1", "router-1"]).await?;
    Ok(Verdict::Passed)
}

async fn cut(private: &mut PrivateCluster, names: &[&str]) -> anyhow::Result<()> {
    private.cluster().kill(names).await?;
    private.power().context("there is no power to cut")?.cut(names).await.map(drop)
}

/// Starts processes, and waits until the whole fleet is ready.
async fn start(private: &PrivateCluster, names: &[&str]) -> anyhow::Result<()> {
    private.cluster().start_all(names).await?;
    private.cluster().expect_ready(Duration::from_secs(120), "not ready").await
}

/// Without root, the command itself prints that it is skipped.
async fn partitions(fleet: &Fleet) -> anyhow::Result<Verdict> {
    loadtest(fleet, &["partition", "--private-cluster", "--rounds", "1"]).await
}
