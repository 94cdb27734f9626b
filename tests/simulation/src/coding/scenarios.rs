//! Scenarios that inject faults at chosen stages of erasure coding, which random runs would seldom hit. The seed varies
//! timing and torn writes.

use super::{
    object::{ATTEMPTS_MAX, COPIES_PER_CHUNK, SCHEME, Stage, TrackedObject},
    overwrites::{self, SmallSpace},
};
use crate::{
    client::{BUCKET, RequestOutcome, test_account_id},
    disk_slots::{DiskDefect, INITIAL_DISK_COUNT, disk_slot_of},
    faults::{AZ_COUNT, FIRST_SEED_WITH_MOVES},
    host::{CELL_NAMES, CrashKind, Host, blueprint},
    net::HostId,
    world::CellSimulation,
};
use bulkhead_cell_chunks::{
    ChunkId, GetError,
    disk::DiskFault,
    erasure,
    payload::{Chunk, Payload},
};
use bulkhead_cell_index::encryption::encrypted_size;
use bulkhead_loadtest::client::{self, RawRequest};
use bytes::Bytes;
use http::Method;

const FIRST_SEED: u64 = 900_000;
const FIRST_SEED_WITH_OVERWRITES: u64 = 980_000;
const FIRST_SEED_WITH_REPLACEMENTS: u64 = 990_000;
/// How long a scenario waits to confirm that a state does not change. It spans many grace periods and many passes of
/// the census and erasure-coding jobs.
const OBSERVATION_PERIOD_MS: u64 = 25_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodingScenario {
    Crashes,
    PowerCuts,
    PowerCutsInOneAz,
    Deletions,
    MissingDisk,
    CorruptedWrites,
    DiskAndAzLosses,
    WrongShard,
    CodingFallsBehind,
    LifecycleTransition,
    ReplacementsInThreeNodeCell,
    ReplacementsInNineNodeCell,
    Overwrites(SmallSpace),
}

impl CodingScenario {
    const WITHOUT_REPLACEMENTS: [Self; 10] = [
        Self::Crashes,
        Self::PowerCuts,
        Self::PowerCutsInOneAz,
        Self::Deletions,
        Self::MissingDisk,
        Self::CorruptedWrites,
        Self::DiskAndAzLosses,
        Self::WrongShard,
        Self::CodingFallsBehind,
        Self::LifecycleTransition,
    ];
    const WITH_OVERWRITES: [Self; 5] = [
        Self::Overwrites(SmallSpace::StandaloneDisk),
        Self::Overwrites(SmallSpace::ReplicatedDisks),
        Self::Overwrites(SmallSpace::CodedDisks),
        Self::Overwrites(SmallSpace::CodedCapacity),
        Self::Overwrites(SmallSpace::ReplicatedDisksWithNodeDown),
    ];
    const WITH_REPLACEMENTS: [Self; 2] = [Self::ReplacementsInThreeNodeCell, Self::ReplacementsInNineNodeCell];

    pub fn for_seed(seed: u64) -> Option<Self> {
        let round_robin =
            |first_seed: u64, scenarios: &[Self]| scenarios[(seed - first_seed) as usize % scenarios.len()];
        match seed {
            FIRST_SEED..FIRST_SEED_WITH_OVERWRITES => Some(round_robin(FIRST_SEED, &Self::WITHOUT_REPLACEMENTS)),
            FIRST_SEED_WITH_OVERWRITES..FIRST_SEED_WITH_REPLACEMENTS => {
                Some(round_robin(FIRST_SEED_WITH_OVERWRITES, &Self::WITH_OVERWRITES))
            }
            FIRST_SEED_WITH_REPLACEMENTS..FIRST_SEED_WITH_MOVES => {
                Some(round_robin(FIRST_SEED_WITH_REPLACEMENTS, &Self::WITH_REPLACEMENTS))
            }
            _ => None,
        }
    }

    pub fn first_seed(self) -> u64 {
        (FIRST_SEED..FIRST_SEED_WITH_MOVES)
            .find(|seed| Self::for_seed(*seed) == Some(self))
            .expect("every scenario has seeds")
    }

    pub fn run(self, simulation: &mut CellSimulation) -> Result<(), String> {
        (0..simulation.routers.len()).for_each(|router_index| simulation.start_router(router_index));
        let all_nodes = simulation.node_ids();
        let az_nodes = simulation.nodes_in_az(simulation.data_loss_az);
        match self {
            Self::Crashes => inject_at_each_stage(simulation, |simulation, object| {
                crash_and_restart(simulation, object, &all_nodes, CrashKind::Kill)
            }),
            Self::PowerCuts => inject_at_each_stage(simulation, |simulation, object| {
                crash_and_restart(simulation, object, &all_nodes, CrashKind::Power)
            }),
            Self::PowerCutsInOneAz => inject_at_each_stage(simulation, |simulation, object| {
                crash_and_restart(simulation, object, &az_nodes, CrashKind::Power)
            }),
            Self::Deletions => inject_at_each_stage(simulation, delete_during_coding),
            Self::MissingDisk => run_missing_disk(simulation),
            Self::CorruptedWrites => run_corrupted_writes(simulation),
            Self::DiskAndAzLosses => run_disk_and_az_losses(simulation),
            Self::WrongShard => run_wrong_shard(simulation),
            Self::CodingFallsBehind => super::raw_space::run_coding_falls_behind(simulation),
            Self::LifecycleTransition => run_lifecycle_transition(simulation),
            Self::ReplacementsInThreeNodeCell | Self::ReplacementsInNineNodeCell => {
                super::replacement::replace_nodes(simulation)
            }
            // The checks below expect garbage to be gone, which takes hours with this scenario's grace period.
            Self::Overwrites(small_space) => {
                overwrites::run(simulation, small_space)?;
                return simulation.await_identical_indexes();
            }
        }?;

        simulation.await_coding_finished()?;
        simulation.await_repair_and_verify()?;
        simulation.await_identical_indexes()
    }
}

pub(super) fn require(condition: bool, failure_message: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(failure_message.into()) }
}

fn inject_at_each_stage(
    simulation: &mut CellSimulation,
    inject_fault: impl Fn(&mut CellSimulation, &TrackedObject) -> Result<(), String>,
) -> Result<(), String> {
    for stage in Stage::ALL {
        let object = simulation.put_object()?;
        simulation.run_until_stage(&object, stage)?;
        simulation.network.record_event(format_args!("{:?} has reached stage {stage:?}", object.blob));
        inject_fault(simulation, &object).map_err(|reason| format!("after a fault in stage {stage:?}: {reason}"))?;
    }
    Ok(())
}

fn crash_and_restart(
    simulation: &mut CellSimulation,
    object: &TrackedObject,
    node_ids: &[HostId],
    crash_kind: CrashKind,
) -> Result<(), String> {
    let stage = simulation.stage(object);
    node_ids.iter().for_each(|id| simulation.crash_host(*id, crash_kind));
    if node_ids.len() == 1 {
        simulation.read_object(object)?;
    }

    node_ids.iter().for_each(|id| simulation.start_host(*id));
    simulation.eventually(1, |simulation| {
        require(simulation.running_nodes(CELL_NAMES[0]).len() == AZ_COUNT, "a node does not start")
    })?;
    if stage >= Stage::Coded {
        // Verify at once, before repair can rebuild a shard that was not durable and so hide the bug.
        simulation.verify_shards(object)?;
    }

    simulation.read_object(object)?;
    simulation.run_until_stage(object, Stage::ShardsOnly)?;
    simulation.await_coding_finished()?;
    simulation.read_object(object)
}

/// Deletes the object while the data disks hang, so that the erasure-coding job continues only after the index has
/// stopped referencing the object's blob.
fn delete_during_coding(simulation: &mut CellSimulation, object: &TrackedObject) -> Result<(), String> {
    let stage = simulation.stage(object);
    let disks = all_disks();
    set_defects(simulation, &disks, Some(DiskDefect::Hung));
    simulation.delete_object(object)?;
    set_defects(simulation, &disks, None);
    read_chunk(simulation, object.chunks[0])?.map_err(|error| format!("a read that began earlier fails: {error}"))?;

    let ids = [object.chunks.clone(), object.shards()].concat();
    simulation.eventually(200, |simulation| {
        require(simulation.stored_locations(&ids).is_empty(), "a deleted blob has copies or shards")
    })?;

    simulation.check_reference_counts();
    require(stage >= Stage::AllShards || simulation.stage(object) < Stage::Coded, "a deleted blob was marked as coded")
}

/// Loses a disk after one object has been coded but before its full copies are freed. A second object is written after
/// the loss. Both objects must keep their full copies.
fn run_missing_disk(simulation: &mut CellSimulation) -> Result<(), String> {
    let coded_object = simulation.put_object()?;
    let node = simulation.data_loss_az;
    simulation.run_until_stage(&coded_object, Stage::Coded)?;

    // Restart the node so that it notices the loss at once. A running node would notice it only after the simulation's
    // short grace period has ended.
    simulation.crash_host(node, CrashKind::Power);
    simulation.set_defect(node, 1, Some(DiskDefect::Emptied));
    simulation.start_host(node);

    let uncoded_object = simulation.put_object()?;
    (0..OBSERVATION_PERIOD_MS).for_each(|_| simulation.step_idle());
    require(simulation.stage(&coded_object) == Stage::Coded, "the copies were given up although a shard is missing")?;
    require(
        simulation.stage(&uncoded_object) < Stage::Coded,
        "a blob was marked as coded although a shard has no disk",
    )?;

    let chunks = [coded_object.chunks.clone(), uncoded_object.chunks.clone()].concat();
    simulation.eventually(200, |simulation| {
        require(simulation.stored_locations(&chunks).len() == COPIES_PER_CHUNK * chunks.len(), "a copy is missing")
    })?;

    replace_disks(simulation, &[(node, 1)])?;
    [coded_object, uncoded_object].iter().try_for_each(|object| simulation.read_object(object))
}

/// Makes every disk acknowledge the write of a shard but store one bit of it wrongly.
fn run_corrupted_writes(simulation: &mut CellSimulation) -> Result<(), String> {
    // Write a first object to open an extent on every disk, so that the fault hits a shard and not an extent header.
    let first_object = simulation.put_object()?;
    simulation.run_until_stage(&first_object, Stage::Coded)?;

    let object = simulation.put_object()?;
    let expected_copy_count = COPIES_PER_CHUNK * object.chunks.len();
    simulation.eventually(1, |simulation| {
        require(simulation.stored_locations(&object.chunks).len() == expected_copy_count, "a copy is missing")
    })?;
    require(simulation.stage(&object) < Stage::AllShards, "the shards were written before the fault")?;
    simulation.hosts.iter().flat_map(Host::disks).for_each(|disk| disk.schedule_fault(DiskFault::SilentCorruption(0)));
    simulation.run_until_stage(&object, Stage::Coded)?;
    simulation.end_faults();
    simulation.verify_shards(&object)
}

/// Loses an AZ together with one other disk, then four disks, and then a fifth, which makes the object unreadable. Each
/// loss is repaired before the next, so later reads depend on rebuilt shards.
fn run_disk_and_az_losses(simulation: &mut CellSimulation) -> Result<(), String> {
    let object = put_fully_coded_object(simulation)?;
    for node in 1..=AZ_COUNT {
        let disk = [(node % AZ_COUNT + 1, node - 1)];
        simulation.crash_host(node, CrashKind::Power);
        set_defects(simulation, &disk, Some(DiskDefect::Failed));
        simulation.read_object(&object).map_err(|reason| format!("without AZ {node} and a disk: {reason}"))?;
        replace_disks(simulation, &disk)?;
    }

    // A node never takes its last disk out of service, so leave one disk of each node intact.
    let mut disks = all_disks();
    disks.retain(|(node, disk_slot)| node % INITIAL_DISK_COUNT != *disk_slot);
    disks.sort_by_cached_key(|_| simulation.rng.u64());

    let four_disks = &disks[..SCHEME.parity_shards()];
    let fifth_disk = [disks[SCHEME.parity_shards()]];
    set_defects(simulation, four_disks, Some(DiskDefect::Failed));
    simulation.read_object(&object).map_err(|reason| format!("without the disks {four_disks:?}: {reason}"))?;
    set_defects(simulation, &fifth_disk, Some(DiskDefect::Failed));
    wait_until_out_of_service(simulation, &fifth_disk)?;

    // Wait until the cache of reconstructed chunks has expired.
    (0..3_000).for_each(|_| simulation.step());
    require(!simulation.is_readable(&object, 1)?, "an object was read from too few shards")?;
    set_defects(simulation, &fifth_disk, None);
    replace_disks(simulation, four_disks)?;
    simulation.read_object(&object)
}

/// Writes a shard whose bytes do not match its trailer, which must be rejected. Then replaces one shard with a shard
/// that was encoded from different bytes, and removes others until the chunk cannot be decoded without it. The chunk is
/// read directly from the chunk store, because a GET would detect a wrong chunk when decrypting it, and so hide the
/// bug.
fn run_wrong_shard(simulation: &mut CellSimulation) -> Result<(), String> {
    let object = put_fully_coded_object(simulation)?;
    let chunk = object.chunks[0];
    let original = read_chunk(simulation, chunk)?.map_err(|error| error.to_string())?;
    let correct_shard = erasure::encode(chunk, SCHEME, &original).swap_remove(SCHEME.data_shards());
    let mut corrupt_shard = correct_shard.to_vec();
    corrupt_shard[100] ^= 1;

    let parity_shard_id = chunk.shard_id(SCHEME, SCHEME.data_shards());
    let storing_node = simulation.node_storing_shard(parity_shard_id)?;
    let removed_shards = [0, 6, 7, 8].map(|number| chunk.shard_id(SCHEME, number));
    let rejection = overwrite_shard(simulation, storing_node, parity_shard_id, corrupt_shard.into());
    require(
        rejection.is_err_and(|reason| reason.contains("trailer")),
        "a shard that contradicts its trailer was accepted",
    )?;

    let mut altered_chunk = original.to_vec();
    altered_chunk[100] ^= 1;
    overwrite_shard(
        simulation,
        storing_node,
        parity_shard_id,
        erasure::encode(chunk, SCHEME, &altered_chunk).swap_remove(SCHEME.data_shards()),
    )?;
    for node in simulation.running_nodes(CELL_NAMES[0]) {
        node.chunk_store.local_store().free_chunks(&removed_shards);
    }

    require(read_chunk(simulation, chunk)?.is_err(), "a chunk was reconstructed from a wrong shard")?;
    (0..OBSERVATION_PERIOD_MS).for_each(|_| simulation.step());
    require(simulation.stored_locations(&removed_shards).is_empty(), "repair has rebuilt shards from a wrong shard")?;
    overwrite_shard(simulation, storing_node, parity_shard_id, correct_shard)?;
    simulation.read_object(&object)
}

/// Tests a lifecycle transition. In this scenario blobs are otherwise coded only after a day, so only the lifecycle
/// rule can cause an object to be coded.
fn run_lifecycle_transition(simulation: &mut CellSimulation) -> Result<(), String> {
    let transitioned_object = simulation.put_object()?;
    let other_object = simulation.put_object()?;
    let rule = format!(
        "<LifecycleConfiguration><Rule><ID>cold</ID><Status>Enabled</Status><Filter><Prefix>{}</Prefix></Filter>\
         <Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>STANDARD_IA</StorageClass></Transition>\
         </Rule></LifecycleConfiguration>",
        transitioned_object.key
    );

    let request = RawRequest::new(Method::PUT, BUCKET, "")
        .with_query("lifecycle", "")
        .with_payload(client::Payload::Bytes(rule.into()));
    let mut client = simulation.new_client(0);
    let put_task = simulation.client_machine.runtime.spawn(async move { client.send("PUT", request).await });
    require(
        matches!(simulation.run_until_finished(put_task, "a request")?, RequestOutcome::Succeeded(_)),
        "the rule was not accepted",
    )?;
    simulation.run_until_stage(&transitioned_object, Stage::SomeShards)?;
    simulation.node_ids().into_iter().for_each(|id| simulation.crash_host(id, CrashKind::Power));
    simulation.node_ids().into_iter().for_each(|id| simulation.start_host(id));
    simulation.run_until_stage(&transitioned_object, Stage::SomeCopiesFreed)?;
    simulation.read_object(&transitioned_object)?;

    let listing =
        simulation.send_with_retries(Method::GET, "", None, ATTEMPTS_MAX)?.ok_or("the bucket cannot be listed")?;
    let transitioned_count = String::from_utf8_lossy(&listing.body).matches("STANDARD_IA").count();
    require(transitioned_count == 1, "the listing does not show exactly one object in the new class")?;
    require(simulation.stage(&other_object) == Stage::Replicated, "an object outside the rule was coded early")?;
    simulation.delete_object(&other_object)
}

pub(super) fn put_fully_coded_object(simulation: &mut CellSimulation) -> Result<TrackedObject, String> {
    let object = simulation.put_object()?;
    simulation.run_until_stage(&object, Stage::Coded)?;
    simulation.verify_shards(&object)?;
    simulation.await_coding_finished()?;
    Ok(object)
}

/// Reads a whole chunk through node 1's chunk store. The chunk must have the full chunk size.
fn read_chunk(simulation: &mut CellSimulation, chunk: ChunkId) -> Result<Result<Bytes, GetError>, String> {
    let len = encrypted_size(blueprint().sizes.chunk_bytes);
    simulation
        .call_chunk_store(1, |chunk_store, deadline| async move { chunk_store.get(chunk, 0..len, deadline).await })
}

fn overwrite_shard(simulation: &mut CellSimulation, node: HostId, id: ChunkId, bytes: Bytes) -> Result<(), String> {
    let result = simulation.call_chunk_store(node, |chunk_store, deadline| async move {
        chunk_store.local_store().free_chunks(&[id]);
        chunk_store
            .local_store()
            .put(Chunk { id, account: test_account_id(), payload: Payload::with_crcs(bytes) }, deadline)
            .await
    });
    result?.map_err(|error| error.to_string())
}

fn all_disks() -> Vec<(HostId, usize)> {
    (1..=AZ_COUNT).flat_map(|node| (0..INITIAL_DISK_COUNT).map(move |disk_slot| (node, disk_slot))).collect()
}

fn set_defects(simulation: &mut CellSimulation, disks: &[(HostId, usize)], defect: Option<DiskDefect>) {
    disks.iter().for_each(|(node, disk_slot)| simulation.set_defect(*node, *disk_slot, defect));
}

fn wait_until_out_of_service(simulation: &mut CellSimulation, disks: &[(HostId, usize)]) -> Result<(), String> {
    simulation.run_until("a defective disk does not leave service", |simulation| {
        disks.iter().all(|(node, disk_slot)| {
            let mut node_disks = simulation.hosts[node - 1]
                .node_handles()
                .into_iter()
                .flat_map(|handles| handles.context.chunks.local_store().disks());
            node_disks.any(|disk| disk_slot_of(disk.path()) == Some(*disk_slot) && !disk.is_in_service())
        })
    })
}

/// Exchanges defective disks for blank ones, starts all nodes, and waits until full redundancy is restored.
fn replace_disks(simulation: &mut CellSimulation, disks: &[(HostId, usize)]) -> Result<(), String> {
    wait_until_out_of_service(simulation, disks)?;
    disks.iter().for_each(|(node, disk_slot)| simulation.hosts[node - 1].disk_slots.replace_disk(*disk_slot));
    simulation.check_repair_without_restart()?;
    simulation.await_coding_finished()
}
