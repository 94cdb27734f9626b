//! Disk faults in the fleet simulation: disks fail, hang, are unmounted or emptied, and recover. The operator adds and
//! replaces disks.

use super::{Action, Actor, Feature, Invariant, leaks, objects, outages::run_with_outage};
use crate::{
    disk_slots::{DiskDefect, DiskSlots, INITIAL_DISK_COUNT, disk_slot_of, mount_point},
    final_checks::absent_chunks,
    fleet::{
        layout::SEVERAL_DISKS_STEP,
        oracle::exemptions,
        programs::{CellNumber, Program},
        run::Fleet,
        steps::Step,
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;
use bulkhead_api::health::HealthReport;
use bulkhead_model::api::cell::{NodeDisk, NodeDiskState, NodeStorage};
use std::cell::RefCell;

const DEFECTS: [(&str, DiskDefect); 4] = [
    ("fail-disk", DiskDefect::Failed),
    ("hang-disk", DiskDefect::Hung),
    ("unmount-disk", DiskDefect::Unmounted),
    ("empty-disk", DiskDefect::Emptied),
];
const START_WITHOUT_DISKS: &str = "start-without-disks";
const ADD_DISK: &str = "add-disk";
const REPLACE_DISK: &str = "replace-disk";
const DISKS_REBUILT_COUNTER: &str = "disks rebuilt without a restart";
const DISKS_RECOVERED_EVENT: &str = "disks that returned";

/// The time allowed to detect a hung disk and rebuild its chunks. It is shorter than the interval of the periodic chunk
/// check (census), so the node must react to the failure itself.
const REPAIR_TIMEOUT_MS: u64 = 40_000;

#[derive(Default)]
pub struct Disks {
    /// The hosts and disk slots for which `disk add` has succeeded.
    added_disks: RefCell<Vec<(HostId, usize)>>,
}

struct MultiDiskNode {
    host: HostId,
    cell: CellNumber,
    /// The node's name in commands.
    name: String,
    disk_slots: DiskSlots,
}

#[async_trait(?Send)]
impl Feature for Disks {
    fn actions(&self) -> Vec<Action> {
        let names =
            DEFECTS.map(|(name, _)| name).into_iter().chain([START_WITHOUT_DISKS, ADD_DISK, SEVERAL_DISKS_STEP]);
        names.map(|name| Actor::Fault.action(name, 0)).collect()
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        let disk_steps = DEFECTS.map(|(name, _)| name).into_iter().chain([ADD_DISK, SEVERAL_DISKS_STEP]);
        disk_steps.filter(|_| seed % 14 == 5).collect()
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[ADD_DISK, REPLACE_DISK, DISKS_REBUILT_COUNTER, DISKS_RECOVERED_EVENT]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        if step.action.name == START_WITHOUT_DISKS {
            return start_without_disks(fleet, step).await;
        }

        let defect = DEFECTS.iter().find(|(name, _)| *name == step.action.name).map(|(_, defect)| *defect);
        if fleet.layout.data_disk_count == 0 || defect.is_none() && step.action.name != ADD_DISK {
            return;
        }

        // A write is acknowledged with two copies, so permanent defects are limited to one AZ of the first cell.
        let is_permanent =
            step.is_scripted() || defect == Some(DiskDefect::Emptied) || step.with_chance_one_in("permanent", 3);
        let candidate_hosts = match is_permanent {
            true => fleet.layout.initial_node_hosts(1).into_iter().step_by(3).collect(),
            false => fleet.layout.initial_node_hosts(fleet.pick_affected_cell(step).await),
        };

        put_non_inline_objects(fleet, step).await;
        let Some(node) = find_node(fleet, step.pick("node", &candidate_hosts)).await else { return };
        let disk_event = async {
            match defect {
                Some(defect) => break_disk(fleet, step, &node, defect, is_permanent).await,
                None => self.add_disk(fleet, &node).await,
            }
        };

        let power_cut = async {
            if !step.is_scripted() && step.with_chance_one_in("power cut", 3) {
                fleet.sleep_ms(step.pick("delay", &[10, 25, 300, 2_000])).await;
                run_with_outage(fleet, &node.name, vec![node.host], Some(CrashKind::Power), fleet.sleep_ms(200)).await;
            }
        };

        futures::future::join3(disk_event, power_cut, put_non_inline_objects(fleet, step)).await;
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let multi_disk_nodes = multi_disk_nodes(fleet).await;
        let mut result = Ok(());
        for node in &multi_disk_nodes {
            if !reopen_working_disks(fleet, node).await? {
                result = Err(format!("a blank disk of {} is not in service yet", node.name));
            }
        }

        for node in &multi_disk_nodes {
            let defective_disk_slots: Vec<_> =
                (0..node.disk_slots.count()).filter(|disk_slot| node.disk_slots.defect(*disk_slot).is_some()).collect();
            if !defective_disk_slots.is_empty() {
                check_defective_disks_are_handled(fleet, node, &defective_disk_slots).await?;
                defective_disk_slots.into_iter().for_each(|disk_slot| node.disk_slots.replace_disk(disk_slot));
                result = Err(format!("{} has new disks", node.name));
            }
        }

        result
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for node in multi_disk_nodes(fleet).await {
            let added_disks = self.added_disks.borrow().clone().into_iter().filter(|(host, _)| *host == node.host);
            let expected: Vec<_> = (0..INITIAL_DISK_COUNT).chain(added_disks.map(|(_, disk_slot)| disk_slot)).collect();
            let redundancy_check = fleet.eventually(async || {
                let in_service = disk_slots_in_service(&node).await?;
                match expected.iter().find(|disk_slot| !in_service.contains(disk_slot)) {
                    Some(disk_slot) => Err(format!("disk {disk_slot} is not in service")),
                    None => check_all_copies(fleet, node.host).await,
                }
            });

            let redundancy_check = redundancy_check.await;
            fleet.require(redundancy_check.is_ok(), Invariant::RedundancyRestored, || {
                format!("{}: {redundancy_check:?}", node.name)
            });
        }
    }
}

impl Disks {
    async fn add_disk(&self, fleet: &Fleet, node: &MultiDiskNode) {
        let Some(disk_slot) = node.disk_slots.add_disk() else { return };
        let command_line = format!("disk add {} {}", node.name, mount_point(disk_slot).display());
        if fleet.run_cli_and_record(ADD_DISK, None, command_line).await.is_success() {
            self.added_disks.borrow_mut().push((node.host, disk_slot));
        }
    }
}

async fn find_node(fleet: &Fleet, host: HostId) -> Option<MultiDiskNode> {
    let program = fleet.world.submit_and_wait(move |world| Some(world.hosts.get(&host)?.program.clone())).await?;
    let Program::Node(node) = program else { return None };
    Some(MultiDiskNode {
        host,
        cell: node.cell(),
        name: format!("c{}-{}", node.cell(), node.config.file.node),
        disk_slots: node.disk_slots,
    })
}

/// Returns the nodes that have several disks. If there are none, this takes no simulated time, so that the recorded
/// regression runs replay unchanged.
async fn multi_disk_nodes(fleet: &Fleet) -> Vec<MultiDiskNode> {
    let hosts = fleet.provisioner.cells().into_iter().flat_map(|cell| fleet.layout.initial_node_hosts(cell));
    let multi_disk_nodes = hosts.filter(|_| fleet.layout.data_disk_count > 0).map(|host| find_node(fleet, host));
    futures::future::join_all(multi_disk_nodes).await.into_iter().flatten().collect()
}

async fn put_non_inline_objects(fleet: &Fleet, step: Step) {
    for _ in 0..if step.is_scripted() { 8 } else { 2 } {
        let write = objects::new_write(fleet, step.account, objects::versioned_bucket(step.account), "third", true);
        objects::put(fleet, step, write, |request| request).await;
    }
}

async fn break_disk(fleet: &Fleet, step: Step, node: &MultiDiskNode, defect: DiskDefect, is_permanent: bool) {
    // A permanent defect never hits the first disk, so that the node keeps space for its chunks.
    let working_disk_slots = (usize::from(is_permanent)..INITIAL_DISK_COUNT)
        .filter(|disk_slot| node.disk_slots.defect(*disk_slot).is_none());
    let Some(disk_slot) = step.try_pick("disk", &working_disk_slots.collect::<Vec<_>>()) else { return };
    let subject = format!("disk {disk_slot} of {}", node.name);
    fleet.record_fault(step.action.name, None, subject.clone());
    node.disk_slots.set_defect(disk_slot, Some(defect));

    if !is_permanent {
        fleet.sleep_ms(step.pick("duration", &[300, 3_000, 6_000, 20_000])).await;
        node.disk_slots.set_defect(disk_slot, None);
        fleet.record_fault(DISKS_RECOVERED_EVENT, None, subject);
    }
}

/// Restarts a cell with most of its disks unmounted. Some chunks then have no reachable copy, but they are not lost.
async fn start_without_disks(fleet: &Fleet, step: Step) {
    put_non_inline_objects(fleet, step).await;
    let cell = fleet.pick_affected_cell(step).await;
    let mut multi_disk_nodes = multi_disk_nodes(fleet).await;
    multi_disk_nodes.retain(|node| node.cell == cell);

    let set_defects = |defect| {
        (1..INITIAL_DISK_COUNT).for_each(|disk_slot| {
            multi_disk_nodes.iter().for_each(|node| node.disk_slots.set_defect(disk_slot, defect))
        })
    };

    set_defects(Some(DiskDefect::Unmounted));
    run_with_outage(
        fleet,
        &format!("cell c{cell}"),
        fleet.layout.initial_node_hosts(cell),
        Some(CrashKind::Power),
        async {},
    )
    .await;
    fleet.sleep_ms(20_000).await;
    set_defects(None);
    fleet.record_fault(DISKS_RECOVERED_EVENT, None, format!("all of c{cell}"));
}

async fn list_disks(node: &MultiDiskNode) -> Result<Vec<(usize, NodeDisk)>, String> {
    let disks = leaks::admin_get::<NodeStorage>(node.host, "/admin/v1/storage").await?.disks;
    Ok(disks.into_iter().filter_map(|disk| Some((disk_slot_of(disk.path.as_ref())?, disk))).collect())
}

async fn disk_slots_in_service(node: &MultiDiskNode) -> Result<Vec<usize>, String> {
    Ok(list_disks(node)
        .await?
        .into_iter()
        .filter(|(_, disk)| disk.state.is_in_service())
        .map(|(disk_slot, _)| disk_slot)
        .collect())
}

/// Puts blank disks into service, and retries disks that had errors. Hung and unmounted disks are skipped, because they
/// must recover by themselves. Returns false if a blank disk was rejected, for example because the node has not yet
/// noticed that the old disk failed.
async fn reopen_working_disks(fleet: &Fleet, node: &MultiDiskNode) -> Result<bool, String> {
    let mut are_all_replaced = true;
    for (disk_slot, disk) in
        list_disks(node).await?.into_iter().filter(|(disk_slot, _)| node.disk_slots.defect(*disk_slot).is_none())
    {
        let arguments = format!("{} {}", node.name, mount_point(disk_slot).display());
        if node.disk_slots.is_blank(disk_slot) {
            let lost_flag = if exemptions::has_unrepairable_chunk(&fleet.history()) { "--lost" } else { "" };
            let command_line = format!("disk replace {arguments} {lost_flag} --yes");
            are_all_replaced &= fleet.run_cli_and_record(REPLACE_DISK, None, command_line).await.is_success();
        } else if matches!(disk.state, NodeDiskState::Failed | NodeDiskState::Suspect) {
            fleet.run_cli_and_record("retry-disk", None, format!("disk add {arguments}")).await;
        }
    }

    Ok(are_all_replaced)
}

/// Checks that the node rebuilds the chunks of defective disks by itself, and that `health` still reports the disks.
async fn check_defective_disks_are_handled(
    fleet: &Fleet,
    node: &MultiDiskNode,
    defective_disk_slots: &[usize],
) -> Result<(), String> {
    let rebuild_check = fleet.retry_for(REPAIR_TIMEOUT_MS, async || {
        match disk_slots_in_service(node).await?.iter().find(|disk_slot| defective_disk_slots.contains(disk_slot)) {
            Some(disk_slot) => Err(format!("the defective disk {disk_slot} is in service")),
            None => check_all_copies(fleet, node.host).await,
        }
    });

    let rebuild_check = rebuild_check.await;
    fleet.require(rebuild_check.is_ok(), Invariant::RedundancyRestored, || format!("{}: {rebuild_check:?}", node.name));
    fleet.increment_counter(DISKS_REBUILT_COUNTER.into());
    fleet.sleep_ms(super::outages::HEALTH_DETECTION_MS).await;

    let problems = fleet.query_cli::<HealthReport>("health").await?.problems;
    let is_reported = defective_disk_slots.iter().all(|disk_slot| {
        let path = mount_point(*disk_slot).display().to_string();
        problems.iter().any(|problem| problem.subject.contains(&node.name) && problem.description.contains(&path))
    });

    let is_retired = !fleet.provisioner.cells().contains(&node.cell);
    fleet.require(is_reported || is_retired, Invariant::HealthReportsRisks, || {
        format!("a disk of {} is out, but {problems:?}", node.name)
    });
    Ok(())
}

/// Checks that the node stores every chunk that the index places on it, without relying on the node's own census.
pub async fn check_all_copies(fleet: &Fleet, host: HostId) -> Result<(), String> {
    let (replica, chunk_store) = fleet
        .world
        .submit_and_wait(move |world| world.replica_and_chunk_store(host))
        .await
        .ok_or("the node is down")?;
    match absent_chunks(&replica, &chunk_store).len() {
        missing_count @ 1.. if !exemptions::has_unrepairable_chunk(&fleet.history()) => {
            Err(format!("host {host} lacks {missing_count} chunks"))
        }
        _ => Ok(()),
    }
}
