//! Disasters in the fleet simulation: the first cell loses more than it is designed to survive, and the operator
//! follows the runbook for a lost cell.

pub mod faults;
mod index_rot;
mod oracle;

use super::{Action, Actor, Feature, Invariant, backup_store::BackupPackFiles, backups, coding, objects};
use crate::{
    disk_slots::mount_point,
    fleet::{
        history::MINUTE_MS,
        layout::{DISASTER_STEP, ERASURE_CODING_STEP, FIVE_VOTERS_STEP, SEVERAL_DISKS_STEP, THREE_VOTERS_STEP},
        programs::{NodeProgram, Program},
        run::Fleet,
        steps::Step,
        tenant::Request,
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;
use bulkhead_api::health::{HealthReport, ProblemKind};
use bulkhead_cell_index::keys::inline;
use bulkhead_raft_store::StateReader as _;
use faults::DisasterFault;
use oracle::{AcknowledgedObject, ExpectedState, SurvivingData};
use std::collections::BTreeSet;

/// The million seeds from this one upwards simulate a disaster, and perform none of the usual random actions.
pub const FIRST_SEED: u64 = 1_000_000;
/// The object sizes for an inline body, one chunk and two chunks.
const OBJECT_SIZES: [usize; 3] = [500, 9_000, 70_000];
/// The time allowed for repair to finish, or to find that a chunk has no intact copy left.
const REPAIR_TIMEOUT_MS: u64 = 90_000;

/// Returns the actions that make up the run of a disaster seed.
pub fn actions_for_seed(seed: u64) -> Vec<&'static str> {
    let voters_step = [THREE_VOTERS_STEP, FIVE_VOTERS_STEP].get((seed % 11) as usize).copied();
    let storage_step = if seed.is_multiple_of(2) { SEVERAL_DISKS_STEP } else { ERASURE_CODING_STEP };
    [DISASTER_STEP, storage_step].into_iter().chain(voters_step).collect()
}

#[derive(Default)]
pub struct Disasters(pub BackupPackFiles);

#[async_trait(?Send)]
impl Feature for Disasters {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action(DISASTER_STEP, 0)]
    }

    async fn perform_action(&self, fleet: &Fleet, _: Step) {
        let objects = write_objects_and_power_off(fleet, &self.0).await;
        let mut nodes = first_cell_nodes(fleet).await;
        let original_records = oracle::read_chunk_records(&nodes);
        let rng = &fleet.env.rng;
        let corrupted_eighths = [0, 1, 3][rng.below(3) as usize];
        original_records.iter().filter(|_| rng.below(8) < corrupted_eighths).for_each(oracle::ChunkRecord::corrupt);

        let faults = DisasterFault::choose(nodes.len(), rng);
        fleet.record_fault(
            DISASTER_STEP,
            None,
            format!("{faults:?}, and {corrupted_eighths} of 8 records are corrupted"),
        );
        faults.iter().zip(&mut nodes).for_each(|(fault, node)| fault.apply(node));
        self.0.damage_some(rng);

        let surviving_data = SurvivingData::examine(nodes.clone(), &original_records, self.0.read());
        let expected_states: Vec<_> = objects.iter().map(|object| surviving_data.expected_state(object)).collect();
        let was_raft_group_recreated =
            follow_cell_recovery_runbook(fleet, &Vec::from_iter(faults.into_iter().zip(nodes))).await;

        for (object, expected_state) in objects.iter().zip(expected_states).filter(|_| !fleet.has_violation.get()) {
            fleet.increment_counter(format!("objects {expected_state:?}"));
            let result = fleet
                .retry_for(REPAIR_TIMEOUT_MS, async || check_object_state(fleet, object, expected_state).await)
                .await;
            fleet.require(result.is_ok(), Invariant::SurvivingObjectsRecovered, || {
                format!("{} should be {expected_state:?}: {result:?}", object.key)
            });

            if expected_state == ExpectedState::MissingFromIndex {
                fleet.require(was_raft_group_recreated, Invariant::CommandsReportAccurately, || {
                    format!("{} was lost without a warning", object.key)
                });
                check_chunks_are_kept(fleet, object, &surviving_data).await;
            }
        }

        check_cell_is_healthy(fleet).await;
        if !fleet.has_violation.get() && rng.below(3) == 0 {
            index_rot::damage_every_index_and_check_repair(fleet).await;
        }
    }
}

async fn first_cell_nodes(fleet: &Fleet) -> Vec<NodeProgram> {
    let programs = fleet
        .world
        .submit_and_wait(|world| Vec::from_iter(world.hosts.values().map(|host| host.program.clone())))
        .await;
    let first_cell_node =
        |program| if let Program::Node(node) = program { Some(*node).filter(|node| node.cell() == 1) } else { None };
    programs.into_iter().filter_map(first_cell_node).collect()
}

async fn power_off(fleet: &Fleet, hosts: Vec<HostId>) {
    fleet
        .world
        .submit_and_wait(move |world| hosts.into_iter().for_each(|host| world.crash_host(host, CrashKind::Power)))
        .await;
}

fn object_path(object_key: &str) -> String {
    format!("{}/{object_key}", objects::unversioned_bucket(0))
}

/// Writes one object of each size. If `backup_pack_files` is given, takes a backup after each object and records the
/// files that the backup added.
async fn write_objects(
    fleet: &Fleet,
    prefix: &str,
    backup_pack_files: Option<&BackupPackFiles>,
) -> Vec<AcknowledgedObject> {
    let stored_chunk_ids = async || {
        BTreeSet::from_iter(
            oracle::read_chunk_records(&first_cell_nodes(fleet).await).iter().map(|record| record.id.whole_chunk_id()),
        )
    };

    let mut objects = Vec::new();
    for size in OBJECT_SIZES {
        let key = format!("{prefix}-{size}");
        let body: bytes::Bytes = key.bytes().cycle().take(size).collect();
        let chunks_before = stored_chunk_ids().await;
        let reply = fleet.send(0, Request::new("PUT", object_path(&key)).body(body.clone())).await;
        fleet.require(reply.is_success(), Invariant::OperationsFinish, || format!("{key} is not stored: {reply}"));

        let mut backup_packs = None;
        if let Some(backup_pack_files) = backup_pack_files {
            let packs_before = backup_pack_files.read();
            assert!(backups::back_up(fleet, 0).await);
            backup_packs = Some(&backup_pack_files.read() - &packs_before);
        }

        objects.push(AcknowledgedObject {
            key,
            body,
            chunks: &stored_chunk_ids().await - &chunks_before,
            backup_packs,
            has_only_shards: false,
        });
    }

    objects
}

/// Writes objects before a backup, after it, and while one AZ is down. Then the whole cell loses power.
async fn write_objects_and_power_off(fleet: &Fleet, backup_pack_files: &BackupPackFiles) -> Vec<AcknowledgedObject> {
    let mut objects = write_objects(fleet, "backed-up", Some(backup_pack_files)).await;
    objects.extend(write_objects(fleet, "replicated", None).await);
    if fleet.layout.is_erasure_coded(1) {
        coding::finish_coding(fleet).await.expect("a healthy cell finishes coding");
        objects.iter_mut().for_each(|object| object.has_only_shards = true);
    }
    fleet.sleep_ms(500).await;

    let early_outage_az = fleet.env.rng.below(3) as usize;
    let (early_outage_hosts, other_hosts) =
        fleet.layout.initial_node_hosts(1).into_iter().partition(|host| host % 3 == early_outage_az);
    power_off(fleet, early_outage_hosts).await;
    fleet.sleep_ms(super::outages::HEALTH_DETECTION_MS).await;
    objects.extend(write_objects(fleet, "recent", None).await);
    power_off(fleet, other_hosts).await;
    objects
}

/// Recovers the cell as the runbook describes. Returns whether the cell's Raft group had to be formed again.
async fn follow_cell_recovery_runbook(fleet: &Fleet, nodes: &[(DisasterFault, NodeProgram)]) -> bool {
    let node_name = |node: &NodeProgram| format!("c1-{}", node.config.file.node);
    let mut lost_nodes = Vec::new();
    for (fault, node) in nodes {
        let host = node.host;
        fault.set_mounted_if_late_disk(node, false);
        if fault.loses_index() {
            lost_nodes.push(node_name(node));
            fleet.provisioner.salvaged_disks.lock().insert(node.config.file.node, node.disk_slots.clone());
        } else {
            fleet.world.submit(move |world| world.start_host(host));
        }
    }

    fleet.sleep_ms(2_000).await;

    let recover_result = fleet.run_cli_and_record("cell recover", None, "cell recover c1 --yes --wait 60".into()).await;
    fleet.require(
        recover_result.is_success() || recover_result.text.contains("needs no recovery"),
        Invariant::SurvivingObjectsRecovered,
        || recover_result.text.clone(),
    );

    for (fault, node) in nodes {
        fault.set_mounted_if_late_disk(node, true);
        if *fault == DisasterFault::LostDataDisk {
            let command_line = format!("disk replace {} {} --lost --yes", node_name(node), mount_point(0).display());
            fleet.run_cli_and_record("disk replace", None, command_line).await;
        }
    }

    if !lost_nodes.is_empty() && !fleet.has_violation.get() {
        let command_result = fleet
            .run_cli_and_record("replace", None, format!("node replace {} --lost --wait 150", lost_nodes.join(" ")))
            .await;
        fleet.require(command_result.text.starts_with("Replaced node"), Invariant::SurvivingObjectsRecovered, || {
            command_result.text.clone()
        });
    }

    // Advance the clocks until the periodic index integrity check and the census are due, and the upload epochs from
    // before the disaster can be closed.
    fleet.jump_clocks(26 * 60 * MINUTE_MS).await;
    fleet.sleep_ms(5_000).await;
    recover_result.is_success()
}

async fn check_object_state(
    fleet: &Fleet,
    object: &AcknowledgedObject,
    expected_state: ExpectedState,
) -> Result<(), String> {
    let reply = fleet.send(0, Request::new("GET", object_path(&object.key))).await;
    fleet.require(!reply.is_success() || reply.body == object.body, Invariant::WritesReadable, || {
        format!("{} has wrong bytes", object.key)
    });

    let is_reported = fleet.run_cli("health").await.text.contains(&object_path(&object.key));
    let is_expected = match expected_state {
        ExpectedState::Readable | ExpectedState::Repairable => reply.is_success() && !is_reported,
        ExpectedState::Damaged => !reply.is_success() && is_reported,
        ExpectedState::MissingFromIndex => reply.status == 404,
    };

    if is_expected { Ok(()) } else { Err(format!("a read gives {reply}; reported by health: {is_reported}")) }
}

async fn check_chunks_are_kept(fleet: &Fleet, object: &AcknowledgedObject, surviving_data: &SurvivingData) {
    // Advance the clocks again, because only a census that starts after the upload epochs from before the disaster have
    // closed could wrongly free the chunks.
    fleet.jump_clocks(26 * 60 * MINUTE_MS).await;
    fleet.sleep_ms(5_000).await;

    let stores = fleet
        .world
        .submit_and_wait(|world| {
            Vec::from_iter(world.hosts.keys().filter_map(|host| world.replica_and_chunk_store(*host)))
        })
        .await;
    for chunk in object.chunks.intersection(&surviving_data.intact_chunks) {
        let is_kept = stores.iter().any(|(_, chunk_store)| chunk_store.local_store().has_chunk(*chunk));
        fleet.require(is_kept, Invariant::SurvivingObjectsRecovered, || {
            format!("chunk {chunk} of {} was freed", object.key)
        });
        fleet.increment_counter("unknown chunks kept".into());
    }
}

/// Checks that the cell has all its voters and only intact indexes, and accepts writes.
async fn check_cell_is_healthy(fleet: &Fleet) {
    let result = fleet.retry_for(REPAIR_TIMEOUT_MS, async || {
        for host in first_cell_nodes(fleet).await.into_iter().map(|node| node.host) {
            let (replica, _) = fleet
                .world
                .submit_and_wait(move |world| world.replica_and_chunk_store(host))
                .await
                .ok_or("a node is down")?;
            let status = replica.status();
            let view = replica.local_view();
            let mut inline_body_cursor = view.cursor(inline::FAMILY);
            inline_body_cursor.seek(&[]).map_err(|error| error.to_string())?;

            let is_intact = inline_body_cursor.entry().is_some_and(|(key, _)| view.get(inline::FAMILY, key).is_ok());
            if !is_intact
                || !status.is_ready
                || status.voters.len() != fleet.layout.replicated_blueprint().voter_count() as usize
            {
                return Err(format!("host {host}: intact: {is_intact}, {status:?}"));
            }
        }

        let problems = fleet.query_cli::<HealthReport>("health").await?.problems;
        let is_unhealthy_kind = |kind| {
            [ProblemKind::IndexDamaged, ProblemKind::NodeDown, ProblemKind::NodeNotReady, ProblemKind::CellDown]
                .contains(&kind)
        };

        problems
            .into_iter()
            .find(|problem| is_unhealthy_kind(problem.kind))
            .map_or(Ok(()), |problem| Err(problem.description))
    });

    let result = result.await;
    fleet.require(result.is_ok(), Invariant::SurvivingObjectsRecovered, || format!("{result:?}"));

    let reply =
        fleet.send_with_retries(0, Request::new("PUT", object_path("afterwards")).body(vec![0; OBJECT_SIZES[2]])).await;
    fleet.require(reply.is_success(), Invariant::SurvivingObjectsRecovered, || {
        format!("a new object is not stored: {reply}")
    });
}
