//! The first cell is erasure-coded, so transfers and backups read shards and cross between both kinds of cell.

use super::{Action, Actor, Feature, Rule, outages::outage};
use crate::{
    bays::Defect,
    coding::audit::{self, Node},
    fleet::{
        history::MINUTE, oracle::exemptions, plan::Step, programs::Program, provisioner::SPARE_HOSTS, scenario::Fleet,
        shape::ERASURE_CODING,
    },
    host::Down,
    net::HostId,
};
use async_trait::async_trait;

const DEGRADE: &str = "degrade-coded-cell";
const CHECKED: &str = "checks of coded blobs";
/// Longer than the blueprint's grace period.
const JUMP_MS: u64 = 2 * MINUTE;
const DEGRADED_MS: u64 = 15_000;
const FINISHED_MS: u64 = 60_000;

pub struct Coding;

#[async_trait(?Send)]
impl Feature for Coding {
    fn actions(&self) -> Vec<Action> {
        [ERASURE_CODING, DEGRADE].map(|name| Actor::Fault.does(name, 0)).into()
    }

    /// Every other one of these seeds also has the faults of disks.
    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        if matches!(seed % 42, 22 | 33) { vec![ERASURE_CODING, DEGRADE] } else { Vec::new() }
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[CHECKED]
    }

    /// Most runs are shorter than the grace period, so the first objects lose their copies before the steps begin.
    async fn set_up(&self, fleet: &Fleet) {
        if fleet.shape.is_coded(1) {
            let coded = finish(fleet).await;
            fleet.require(matches!(coded, Ok(1..)), Rule::Coded, || format!("the first objects: {coded:?}"));
        }
    }

    /// Takes the last AZ and one disk of the second away for a while. Only the first AZ loses disks permanently.
    async fn act(&self, fleet: &Fleet, step: Step) {
        if step.action.name != DEGRADE || !fleet.shape.is_coded(1) {
            return;
        }
        let hosts = fleet.shape.nodes(1);
        let second = hosts[1];
        let az = hosts.into_iter().skip(2).step_by(3).collect();
        let program = fleet.world.with(move |world| Some(world.hosts.get(&second)?.program.clone())).await;
        let Some(Program::Node(node)) = program else { return };
        fleet.happen(DEGRADE, None, "disk 0 of c1-2 fails".into());
        node.bays.set_defect(0, Some(Defect::Failed));
        outage(fleet, "an AZ of c1", az, Some(Down::Power), fleet.sleep(DEGRADED_MS)).await;
        node.bays.set_defect(0, None);
    }

    /// Moves the time forward, and so cannot run between the checks of other features.
    async fn tear_down(&self, fleet: &Fleet) {
        if !has_intact_coded_cell(fleet) {
            return;
        }
        let coded = finish(fleet).await;
        fleet.require(coded.is_ok(), Rule::Coded, || format!("{coded:?}"));
        if matches!(coded, Ok(1..)) && fleet.settle().await {
            fleet.count(CHECKED.into());
            crate::fleet::audit::run(fleet).await;
        }
    }
}

/// Replaces a node of the coded cell. Must be the last feature, because the others expect a cell's original hosts.
pub struct Replacement;

#[async_trait(?Send)]
impl Feature for Replacement {
    async fn tear_down(&self, fleet: &Fleet) {
        let has_used_spare_hosts = fleet.provisioner.large.lock().is_some();
        if !has_intact_coded_cell(fleet) || has_used_spare_hosts || finish(fleet).await == Ok(0) {
            return;
        }
        let mut hosts = fleet.shape.nodes(1);
        let old = hosts[0];
        let new = SPARE_HOSTS + hosts.len() + 1;
        if fleet.seed.is_multiple_of(2) {
            fleet.world.with(move |world| world.destroy(old)).await;
        }
        let told = fleet.command("replace", None, "node replace c1-1 --wait 90".into()).await;
        fleet.require(told.is_done(), Rule::Settles, || format!("node 1 is not replaced: {}", told.text));
        hosts[0] = new;
        let coded = check_shards(fleet, &hosts).await;
        fleet.require(coded.is_ok(), Rule::Coded, || format!("node 1 is replaced, but {coded:?}"));
        fleet.count("replacements in coded cells".into());
        crate::fleet::audit::run(fleet).await;
    }
}

fn has_intact_coded_cell(fleet: &Fleet) -> bool {
    fleet.shape.is_coded(1) && fleet.provisioner.cells().contains(&1) && !exemptions::has_damage(&fleet.history())
}

/// Lets time pass until coding has finished, and returns the number of coded blobs.
pub async fn finish(fleet: &Fleet) -> Result<u64, String> {
    let finished = fleet.within(FINISHED_MS, async || {
        fleet.jump(JUMP_MS).await;
        fleet.sleep(3_500).await;
        check_shards(fleet, &fleet.shape.nodes(1)).await
    });
    finished.await
}

/// Applies [`audit::finished`] to these hosts, which are in the three AZs in turn.
async fn check_shards(fleet: &Fleet, hosts: &[HostId]) -> Result<u64, String> {
    let erasure = fleet.shape.blueprint_of(1).erasure().expect("the cell is coded");
    let mut nodes = Vec::new();
    for (position, host) in hosts.iter().copied().enumerate() {
        let (replica, chunks) = fleet.world.with(move |world| world.stores(host)).await.ok_or("a node is down")?;
        nodes.push(Node { az: position % 3, replica, chunks });
    }
    audit::finished(&nodes, erasure)
}
