//! Erasure coding in the fleet simulation. Only the first cell is erasure-coded, so moves and backups read shards and
//! transfer data between coded and replicated cells.

use super::{Action, Actor, Feature, Invariant, outages::run_with_outage};
use crate::{
    coding::shard_audit::{self, RunningNode},
    disk_slots::DiskDefect,
    fleet::{
        history::MINUTE_MS, layout::ERASURE_CODING_STEP, oracle::exemptions, programs::Program,
        provisioner::FIRST_REPLACEMENT_HOST, run::Fleet, steps::Step,
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;

const DEGRADE_CELL_STEP: &str = "degrade-coded-cell";
const CODED_BLOB_CHECKS: &str = "checks of coded blobs";
/// How far the clocks are advanced at a time. This exceeds the grace period after which a coded blob's full copies are
/// freed.
const CLOCK_JUMP_MS: u64 = 2 * MINUTE_MS;
const OUTAGE_DURATION_MS: u64 = 15_000;
const CODING_TIMEOUT_MS: u64 = 60_000;

pub struct ErasureCoding;

#[async_trait(?Send)]
impl Feature for ErasureCoding {
    fn actions(&self) -> Vec<Action> {
        [ERASURE_CODING_STEP, DEGRADE_CELL_STEP].map(|name| Actor::Fault.action(name, 0)).into()
    }

    /// Enables erasure coding for some seeds. The `disks` module also injects disk faults for half of these seeds.
    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        if matches!(seed % 42, 22 | 33) { vec![ERASURE_CODING_STEP, DEGRADE_CELL_STEP] } else { Vec::new() }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CODED_BLOB_CHECKS]
    }

    /// Waits until the first objects are stored only as shards. Most runs are shorter than the grace period, so the
    /// full copies would otherwise still exist during the whole run.
    async fn set_up(&self, fleet: &Fleet) {
        if fleet.layout.is_erasure_coded(1) {
            let coding_result = finish_coding(fleet).await;
            fleet.require(matches!(coding_result, Ok(1..)), Invariant::LargeBlobsErasureCoded, || {
                format!("the first objects: {coding_result:?}")
            });
        }
    }

    /// Temporarily fails the third AZ and one disk in the second AZ. The first AZ is left alone, because the `disks`
    /// module may destroy its disks permanently.
    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        if step.action.name != DEGRADE_CELL_STEP || !fleet.layout.is_erasure_coded(1) {
            return;
        }

        let hosts = fleet.layout.initial_node_hosts(1);
        let second_host = hosts[1];
        let last_az_hosts = hosts.into_iter().skip(2).step_by(3).collect();
        let program =
            fleet.world.submit_and_wait(move |world| Some(world.hosts.get(&second_host)?.program.clone())).await;
        let Some(Program::Node(node)) = program else { return };
        fleet.record_fault(DEGRADE_CELL_STEP, None, "disk 0 of c1-2 fails".into());
        node.disk_slots.set_defect(0, Some(DiskDefect::Failed));
        run_with_outage(
            fleet,
            "an AZ of c1",
            last_az_hosts,
            Some(CrashKind::Power),
            fleet.sleep_ms(OUTAGE_DURATION_MS),
        )
        .await;
        node.disk_slots.set_defect(0, None);
    }

    /// Checks that erasure coding finishes and that all objects are still readable. This advances the clocks, so it
    /// runs here and not in `check_invariants`, where it would affect the checks of other features.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        if !has_intact_coded_cell(fleet) {
            return;
        }

        let coding_result = finish_coding(fleet).await;
        fleet.require(coding_result.is_ok(), Invariant::LargeBlobsErasureCoded, || format!("{coding_result:?}"));
        if matches!(coding_result, Ok(1..)) && fleet.finish_operations().await {
            fleet.increment_counter(CODED_BLOB_CHECKS.into());
            crate::fleet::object_audit::verify_all_objects(fleet).await;
        }
    }
}

/// Replaces a node of the erasure-coded cell. This must be the last [`Feature`] to run, because the others assume that
/// each cell still has its original hosts.
pub struct CodedNodeReplacement;

#[async_trait(?Send)]
impl Feature for CodedNodeReplacement {
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        let has_replaced_nodes_elsewhere = fleet.provisioner.large_cell.lock().is_some();
        if !has_intact_coded_cell(fleet) || has_replaced_nodes_elsewhere || finish_coding(fleet).await == Ok(0) {
            return;
        }

        let mut hosts = fleet.layout.initial_node_hosts(1);
        let old_host = hosts[0];
        let new_host = FIRST_REPLACEMENT_HOST + hosts.len() + 1;
        if fleet.seed.is_multiple_of(2) {
            fleet.world.submit_and_wait(move |world| world.destroy_host(old_host)).await;
        }

        let command_result = fleet.run_cli_and_record("replace", None, "node replace c1-1 --wait 90".into()).await;
        fleet.require(command_result.is_success(), Invariant::OperationsFinish, || {
            format!("node 1 is not replaced: {}", command_result.text)
        });

        hosts[0] = new_host;
        let coding_result = check_shards(fleet, &hosts).await;
        fleet.require(coding_result.is_ok(), Invariant::LargeBlobsErasureCoded, || {
            format!("node 1 is replaced, but {coding_result:?}")
        });
        fleet.increment_counter("replacements in coded cells".into());
        crate::fleet::object_audit::verify_all_objects(fleet).await;
    }
}

fn has_intact_coded_cell(fleet: &Fleet) -> bool {
    fleet.layout.is_erasure_coded(1)
        && fleet.provisioner.cells().contains(&1)
        && !exemptions::has_unrepairable_chunk(&fleet.history())
}

/// Lets time pass until coding has finished, and returns the number of coded blobs.
pub async fn finish_coding(fleet: &Fleet) -> Result<u64, String> {
    let completion = fleet.retry_for(CODING_TIMEOUT_MS, async || {
        fleet.jump_clocks(CLOCK_JUMP_MS).await;
        fleet.sleep_ms(3_500).await;
        check_shards(fleet, &fleet.layout.initial_node_hosts(1)).await
    });
    completion.await
}

/// Applies [`shard_audit::check_coding_finished`] to these hosts, which are assigned to the three AZs round-robin.
async fn check_shards(fleet: &Fleet, hosts: &[HostId]) -> Result<u64, String> {
    let erasure = fleet.layout.blueprint_of(1).erasure_config().expect("the cell is coded");
    let mut nodes = Vec::new();
    for (position, host) in hosts.iter().copied().enumerate() {
        let (replica, chunk_store) = fleet
            .world
            .submit_and_wait(move |world| world.replica_and_chunk_store(host))
            .await
            .ok_or("a node is down")?;
        nodes.push(RunningNode { az: position % 3, replica, chunk_store });
    }
    shard_audit::check_coding_finished(&nodes, erasure)
}
