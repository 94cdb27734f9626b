//! Disasters in the fleet simulation: the first cell loses more than it is designed to survive, and the operator
//! follows the runbook for a lost cell.

pub mod faults;
mod oracle;

use super::{Action, Actor, Feature, Invariant, backup_store::Packs, backups, coding, objects};
use crate::{
    disk_slots::mount_point,
    fleet::{
        history::MINUTE_MS,
        layout::{DISASTER_STEP, ERASURE_CODING_STEP, FIVE_VOTERS_STEP, SEVERAL_DISKS_STEP, THREE_VOTERS_STEP},
        plan::Step,
        programs::{NodeProgram, Program},
        scenario::Fleet,
        tenant::Request,
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;
use bulkhead_api::health::{HealthReport, ProblemKind};
use bulkhead_cell_index::keys::inline;
use bulkhead_raft_store::StateReader as _;
use faults::Fault;
use oracle::{ExpectedState, Object, SurvivingData};
use std::collections::BTreeSet;

/// The first seed that runs a disaster. It and all higher seeds run no other steps.
pub const FIRST_SEED: u64 = 1_000_000;
/// The object sizes for an inline body, one chunk and two chunks.
const SIZES: [usize; 3] = [500, 9_000, 70_000];
/// The time for repair to finish, or to find that it cannot.
const REPAIR_MS: u64 = 90_000;

/// Returns the actions that make up the run of a disaster seed.
pub fn actions_for_seed(seed: u64) -> Vec<&'static str> {
    let voters = [THREE_VOTERS_STEP, FIVE_VOTERS_STEP].get((seed % 11) as usize).copied();
    let disks = if seed.is_multiple_of(2) { SEVERAL_DISKS_STEP } else { ERASURE_CODING_STEP };
    [DISASTER_STEP, disks].into_iter().chain(voters).collect()
}

#[derive(Default)]
pub struct Disasters(pub Packs);

#[async_trait(?Send)]
impl Feature for Disasters {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action(DISASTER_STEP, 0)]
    }

    async fn act(&self, fleet: &Fleet, _: Step) {
        let objects = write_objects_and_power_off(fleet, &self.0).await;
        let mut nodes = first_cell_nodes(fleet).await;
        let original_records = oracle::records(&nodes);
        let rng = &fleet.env.rng;
        let corrupted_eighths = [0, 1, 3][rng.below(3) as usize];
        original_records.iter().filter(|_| rng.below(8) < corrupted_eighths).for_each(oracle::Record::corrupt);

        let faults = Fault::choose(nodes.len(), rng);
        fleet.record_fault(
            DISASTER_STEP,
            None,
            format!("{faults:?}, and {corrupted_eighths} of 8 records are corrupted"),
        );
        faults.iter().zip(&mut nodes).for_each(|(fault, node)| fault.apply(node));
        self.0.damage_some(rng);

        let surviving_data = SurvivingData::examine(nodes.clone(), &original_records, self.0.read());
        let expected_states: Vec<_> = objects.iter().map(|object| surviving_data.expected_state(object)).collect();
        let was_group_recreated = follow_runbook(fleet, &Vec::from_iter(faults.into_iter().zip(nodes))).await;

        for (object, expected_state) in objects.iter().zip(expected_states).filter(|_| !fleet.has_violation.get()) {
            fleet.increment_counter(format!("objects {expected_state:?}"));
            let result =
                fleet.retry_for(REPAIR_MS, async || check_object_state(fleet, object, expected_state).await).await;
            fleet.require(result.is_ok(), Invariant::Recovered, || {
                format!("{} should be {expected_state:?}: {result:?}", object.key)
            });

            if expected_state == ExpectedState::Forgotten {
                fleet.require(was_group_recreated, Invariant::Truthful, || {
                    format!("{} was lost without a warning", object.key)
                });
                check_chunks_are_kept(fleet, object, &surviving_data).await;
            }
        }

        check_cell_is_healthy(fleet).await;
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

async fn switch_off(fleet: &Fleet, hosts: Vec<HostId>) {
    fleet
        .world
        .submit_and_wait(move |world| hosts.into_iter().for_each(|host| world.crash_host(host, CrashKind::Power)))
        .await;
}

fn path(object_key: &str) -> String {
    format!("{}/{object_key}", objects::unversioned_bucket(0))
}

/// Writes one object of each size. If `packs` is given, takes a backup after each object.
async fn write_objects(fleet: &Fleet, prefix: &str, packs: Option<&Packs>) -> Vec<Object> {
    let chunks = async || {
        BTreeSet::from_iter(
            oracle::records(&first_cell_nodes(fleet).await).iter().map(|record| record.id.whole_chunk_id()),
        )
    };

    let mut objects = Vec::new();
    for size in SIZES {
        let key = format!("{prefix}-{size}");
        let body: bytes::Bytes = key.bytes().cycle().take(size).collect();
        let chunks_before = chunks().await;
        let reply = fleet.send(0, Request::new("PUT", path(&key)).body(body.clone())).await;
        fleet.require(reply.is_success(), Invariant::Settles, || format!("{key} is not stored: {reply}"));

        let mut backup = None;
        if let Some(packs) = packs {
            let packs_before = packs.read();
            assert!(backups::back_up(fleet, 0).await);
            backup = Some(&packs.read() - &packs_before);
        }

        objects.push(Object {
            key,
            body,
            chunks: &chunks().await - &chunks_before,
            backup_packs: backup,
            has_only_shards: false,
        });
    }

    objects
}

/// Writes objects before a backup, after it, and while one AZ is down. Then the whole cell loses power.
async fn write_objects_and_power_off(fleet: &Fleet, packs: &Packs) -> Vec<Object> {
    let mut objects = write_objects(fleet, "backed-up", Some(packs)).await;
    objects.extend(write_objects(fleet, "replicated", None).await);
    if fleet.layout.is_erasure_coded(1) {
        coding::finish_coding(fleet).await.expect("a healthy cell finishes coding");
        objects.iter_mut().for_each(|object| object.has_only_shards = true);
    }
    fleet.sleep_ms(500).await;

    let first_az = fleet.env.rng.below(3) as usize;
    let (first_az_hosts, other_hosts) =
        fleet.layout.initial_nodes(1).into_iter().partition(|host| host % 3 == first_az);
    switch_off(fleet, first_az_hosts).await;
    fleet.sleep_ms(super::outages::HEALTH_DETECTION_MS).await;
    objects.extend(write_objects(fleet, "recent", None).await);
    switch_off(fleet, other_hosts).await;
    objects
}

/// Recovers the cell as the runbook describes. Returns whether the cell's Raft group had to be formed again.
async fn follow_runbook(fleet: &Fleet, nodes: &[(Fault, NodeProgram)]) -> bool {
    let name = |node: &NodeProgram| format!("c1-{}", node.config.file.node);
    let mut lost_nodes = Vec::new();
    for (fault, node) in nodes {
        let host = node.host;
        fault.set_late_disk_mounted(node, false);
        if fault.loses_index() {
            lost_nodes.push(name(node));
            fleet.provisioner.salvaged_disks.lock().insert(node.config.file.node, node.disk_slots.clone());
        } else {
            fleet.world.submit(move |world| world.start_host(host));
        }
    }

    fleet.sleep_ms(2_000).await;

    let recovery = fleet.run_cli_and_record("cell recover", None, "cell recover c1 --yes --wait 60".into()).await;
    fleet.require(recovery.is_success() || recovery.text.contains("needs no recovery"), Invariant::Recovered, || {
        recovery.text.clone()
    });

    for (fault, node) in nodes {
        fault.set_late_disk_mounted(node, true);
        if *fault == Fault::LostDataDisk {
            let line = format!("disk replace {} {} --lost --yes", name(node), mount_point(0).display());
            fleet.run_cli_and_record("disk replace", None, line).await;
        }
    }

    if !lost_nodes.is_empty() && !fleet.has_violation.get() {
        let command_result = fleet
            .run_cli_and_record("replace", None, format!("node replace {} --lost --wait 150", lost_nodes.join(" ")))
            .await;
        fleet.require(command_result.text.starts_with("Replaced node"), Invariant::Recovered, || {
            command_result.text.clone()
        });
    }

    // Advance the time until the index scrubs and the census (the check of chunks against the index) are due, and the
    // old upload epochs can be closed.
    fleet.jump_clocks(26 * 60 * MINUTE_MS).await;
    fleet.sleep_ms(5_000).await;
    recovery.is_success()
}

async fn check_object_state(fleet: &Fleet, object: &Object, expected_state: ExpectedState) -> Result<(), String> {
    let reply = fleet.send(0, Request::new("GET", path(&object.key))).await;
    fleet.require(!reply.is_success() || reply.body == object.body, Invariant::Readable, || {
        format!("{} has wrong bytes", object.key)
    });

    let is_reported = fleet.run_cli("health").await.text.contains(&path(&object.key));
    let is_expected = match expected_state {
        ExpectedState::Readable | ExpectedState::Repairable => reply.is_success() && !is_reported,
        ExpectedState::Damaged => !reply.is_success() && is_reported,
        ExpectedState::Forgotten => reply.status == 404,
    };

    if is_expected { Ok(()) } else { Err(format!("a read gives {reply}; reported by health: {is_reported}")) }
}

async fn check_chunks_are_kept(fleet: &Fleet, object: &Object, surviving_data: &SurvivingData) {
    // Advance the time again, because only a census that starts after the old upload epochs have closed could wrongly
    // free the chunks.
    fleet.jump_clocks(26 * 60 * MINUTE_MS).await;
    fleet.sleep_ms(5_000).await;

    let stores = fleet
        .world
        .submit_and_wait(|world| {
            Vec::from_iter(world.hosts.keys().filter_map(|host| world.replica_and_chunk_store(*host)))
        })
        .await;
    for chunk in object.chunks.intersection(&surviving_data.intact_chunks) {
        let is_kept = stores.iter().any(|(_, chunks)| chunks.local_store().has_chunk(*chunk));
        fleet.require(is_kept, Invariant::Recovered, || format!("chunk {chunk} of {} was freed", object.key));
        fleet.increment_counter("unknown chunks kept".into());
    }
}

/// Checks that the cell has all its voters and only intact indexes, and accepts writes.
async fn check_cell_is_healthy(fleet: &Fleet) {
    let result = fleet.retry_for(REPAIR_MS, async || {
        for host in first_cell_nodes(fleet).await.into_iter().map(|node| node.host) {
            let (replica, _) = fleet
                .world
                .submit_and_wait(move |world| world.replica_and_chunk_store(host))
                .await
                .ok_or("a node is down")?;
            let status = replica.status();
            let view = replica.local_view();
            let mut bodies = view.cursor(inline::FAMILY);
            bodies.seek(&[]).map_err(|error| error.to_string())?;

            let is_intact = bodies.entry().is_some_and(|(key, _)| view.get(inline::FAMILY, key).is_ok());
            if !is_intact
                || !status.is_ready
                || status.voters.len() != fleet.layout.replicated_blueprint().voter_count() as usize
            {
                return Err(format!("host {host}: intact: {is_intact}, {status:?}"));
            }
        }

        let problems = fleet.query_cli::<HealthReport>("health").await?.problems;
        let is_blocking = |kind| {
            [ProblemKind::IndexDamaged, ProblemKind::NodeDown, ProblemKind::NodeWaits, ProblemKind::CellDown]
                .contains(&kind)
        };

        problems
            .into_iter()
            .find(|problem| is_blocking(problem.kind))
            .map_or(Ok(()), |problem| Err(problem.description))
    });

    let result = result.await;
    fleet.require(result.is_ok(), Invariant::Recovered, || format!("{result:?}"));

    let reply = fleet.send_with_retries(0, Request::new("PUT", path("afterwards")).body(vec![0; SIZES[2]])).await;
    fleet.require(reply.is_success(), Invariant::Recovered, || format!("a new object is not stored: {reply}"));
}
