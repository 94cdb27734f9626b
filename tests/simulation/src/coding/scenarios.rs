//! Scenarios that inject faults at chosen stages of erasure coding, which random runs would seldom hit. The seed varies
//! timing and torn writes.

use super::object::{ATTEMPTS_MAX, COPIES, SCHEME, Stage, TrackedObject};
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
const FIRST_SEED_WITH_REPLACEMENTS: u64 = 990_000;
/// How long a state must last to count as stable. It spans many grace periods and many passes of the census and
/// erasure-coding jobs.
const STABLE_MS: u64 = 25_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodingScenario {
    Crashes,
    PowerCuts,
    PowerCutsInOneAz,
    Deletions,
    MissingDisk,
    CorruptedWrites,
    Losses,
    WrongShard,
    CoderBehind,
    Transition,
    ReplacementsOfThree,
    ReplacementsOfNine,
}

impl CodingScenario {
    const WITH_FIXED_NODES: [Self; 10] = [
        Self::Crashes,
        Self::PowerCuts,
        Self::PowerCutsInOneAz,
        Self::Deletions,
        Self::MissingDisk,
        Self::CorruptedWrites,
        Self::Losses,
        Self::WrongShard,
        Self::CoderBehind,
        Self::Transition,
    ];
    const WITH_REPLACEMENTS: [Self; 2] = [Self::ReplacementsOfThree, Self::ReplacementsOfNine];

    pub fn for_seed(seed: u64) -> Option<Self> {
        let round_robin =
            |first_seed: u64, scenarios: &[Self]| scenarios[(seed - first_seed) as usize % scenarios.len()];
        match seed {
            FIRST_SEED..FIRST_SEED_WITH_REPLACEMENTS => Some(round_robin(FIRST_SEED, &Self::WITH_FIXED_NODES)),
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

    pub fn run(self, world: &mut CellSimulation) -> Result<(), String> {
        (0..world.routers.len()).for_each(|router_index| world.start_router(router_index));
        let all_nodes = world.node_ids();
        let az_nodes = world.nodes_in_az(world.lossy_az);
        match self {
            Self::Crashes => {
                at_each_stage(world, |world, object| crash_and_restart(world, object, &all_nodes, CrashKind::Kill))
            }
            Self::PowerCuts => {
                at_each_stage(world, |world, object| crash_and_restart(world, object, &all_nodes, CrashKind::Power))
            }
            Self::PowerCutsInOneAz => {
                at_each_stage(world, |world, object| crash_and_restart(world, object, &az_nodes, CrashKind::Power))
            }
            Self::Deletions => at_each_stage(world, delete_during_coding),
            Self::MissingDisk => run_missing_disk(world),
            Self::CorruptedWrites => run_corrupted_writes(world),
            Self::Losses => run_disk_and_az_losses(world),
            Self::WrongShard => run_wrong_shard(world),
            Self::CoderBehind => super::space::run_coder_behind(world),
            Self::Transition => run_lifecycle_transition(world),
            Self::ReplacementsOfThree | Self::ReplacementsOfNine => super::replacement::replace_nodes(world),
        }?;

        world.await_coding_finished()?;
        world.await_repair_and_verify()?;
        world.await_identical_indexes()
    }
}

pub(super) fn require(condition: bool, failure_message: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(failure_message.into()) }
}

fn at_each_stage(
    world: &mut CellSimulation,
    fault: impl Fn(&mut CellSimulation, &TrackedObject) -> Result<(), String>,
) -> Result<(), String> {
    for stage in Stage::ALL {
        let object = world.put_object()?;
        world.run_until_stage(&object, stage)?;
        world.network.record_event(format_args!("{:?} has reached stage {stage:?}", object.blob));
        fault(world, &object).map_err(|reason| format!("after a fault in stage {stage:?}: {reason}"))?;
    }
    Ok(())
}

fn crash_and_restart(
    world: &mut CellSimulation,
    object: &TrackedObject,
    ids: &[HostId],
    crash_kind: CrashKind,
) -> Result<(), String> {
    let stage = world.stage(object);
    ids.iter().for_each(|id| world.crash_host(*id, crash_kind));
    if ids.len() == 1 {
        world.read_object(object)?;
    }

    ids.iter().for_each(|id| world.start_host(*id));
    world.eventually(1, |world| {
        require(world.running_nodes(CELL_NAMES[0]).len() == AZ_COUNT, "a node does not start")
    })?;
    if stage >= Stage::Coded {
        // Verify at once, before repair can rebuild a shard that was not durable and so hide the bug.
        world.verify_shards(object)?;
    }

    world.read_object(object)?;
    world.run_until_stage(object, Stage::ShardsOnly)?;
    world.await_coding_finished()?;
    world.read_object(object)
}

/// Deletes the object while the data disks hang, so that the erasure-coding job continues only after the index has
/// released the blob.
fn delete_during_coding(world: &mut CellSimulation, object: &TrackedObject) -> Result<(), String> {
    let stage = world.stage(object);
    let disks = all_disks();
    set_defects(world, &disks, Some(DiskDefect::Hung));
    world.delete_object(object)?;
    set_defects(world, &disks, None);
    read_chunk(world, object.chunks[0])?.map_err(|error| format!("a read that began earlier fails: {error}"))?;

    let ids = [object.chunks.clone(), object.shards()].concat();
    world.eventually(200, |world| {
        require(world.stored_locations(&ids).is_empty(), "a deleted blob has copies or shards")
    })?;

    world.check_reference_counts();
    require(stage >= Stage::AllShards || world.stage(object) < Stage::Coded, "a deleted blob was marked as coded")
}

/// Loses a disk after one object has been coded but before its full copies are freed, and before another object is
/// written. Both objects must keep their copies.
fn run_missing_disk(world: &mut CellSimulation) -> Result<(), String> {
    let coded_object = world.put_object()?;
    let node = world.lossy_az;
    world.run_until_stage(&coded_object, Stage::Coded)?;

    // Restart the node so that it notices the loss at once. A running node would take longer than the short grace
    // period.
    world.crash_host(node, CrashKind::Power);
    world.set_defect(node, 1, Some(DiskDefect::Emptied));
    world.start_host(node);

    let pending_object = world.put_object()?;
    (0..STABLE_MS).for_each(|_| world.step_idle());
    require(world.stage(&coded_object) == Stage::Coded, "the copies were given up although a shard is missing")?;
    require(world.stage(&pending_object) < Stage::Coded, "a blob was marked as coded although a shard has no disk")?;

    let chunks = [coded_object.chunks.clone(), pending_object.chunks.clone()].concat();
    world.eventually(200, |world| {
        require(world.stored_locations(&chunks).len() == COPIES * chunks.len(), "a copy is missing")
    })?;

    replace_disks(world, &[(node, 1)])?;
    [coded_object, pending_object].iter().try_for_each(|object| world.read_object(object))
}

/// Every disk acknowledges a write of a shard, but stores one wrong bit.
fn run_corrupted_writes(world: &mut CellSimulation) -> Result<(), String> {
    // Write a first object to open an extent on every disk, so that the fault hits a shard and not an extent header.
    let first_object = world.put_object()?;
    world.run_until_stage(&first_object, Stage::Coded)?;

    let object = world.put_object()?;
    let copies = COPIES * object.chunks.len();
    world
        .eventually(1, |world| require(world.stored_locations(&object.chunks).len() == copies, "a copy is missing"))?;
    require(world.stage(&object) < Stage::AllShards, "the shards were written before the fault")?;
    world.hosts.iter().flat_map(Host::disks).for_each(|disk| disk.schedule_fault(DiskFault::SilentCorruption(0)));
    world.run_until_stage(&object, Stage::Coded)?;
    world.end_faults();
    world.verify_shards(&object)
}

/// Loses an AZ and a disk, and then four and five disks. Each loss is repaired before the next, so later reads depend
/// on rebuilt shards.
fn run_disk_and_az_losses(world: &mut CellSimulation) -> Result<(), String> {
    let object = put_fully_coded_object(world)?;
    for node in 1..=AZ_COUNT {
        let disk = [(node % AZ_COUNT + 1, node - 1)];
        world.crash_host(node, CrashKind::Power);
        set_defects(world, &disk, Some(DiskDefect::Failed));
        world.read_object(&object).map_err(|reason| format!("without AZ {node} and a disk: {reason}"))?;
        replace_disks(world, &disk)?;
    }

    // A node never takes its last disk out of service, so leave one disk of each node intact.
    let mut disks = all_disks();
    disks.retain(|(node, disk_slot)| node % INITIAL_DISK_COUNT != *disk_slot);
    disks.sort_by_cached_key(|_| world.rng.u64());

    let four_disks = &disks[..SCHEME.parity_shards()];
    let fifth_disk = [disks[SCHEME.parity_shards()]];
    set_defects(world, four_disks, Some(DiskDefect::Failed));
    world.read_object(&object).map_err(|reason| format!("without the disks {four_disks:?}: {reason}"))?;
    set_defects(world, &fifth_disk, Some(DiskDefect::Failed));
    wait_until_out_of_service(world, &fifth_disk)?;

    // Wait until the cache of reconstructed chunks has expired.
    (0..3_000).for_each(|_| world.step());
    require(!world.is_readable(&object, 1)?, "an object was read from too few shards")?;
    set_defects(world, &fifth_disk, None);
    replace_disks(world, four_disks)?;
    world.read_object(&object)
}

/// Writes a shard that does not match its trailer, which must be rejected. Then leaves just enough shards to decode a
/// chunk, one of which was encoded from different bytes. The chunk is read directly from the chunk store, because in a
/// GET decryption would reject a wrong chunk and hide the bug.
fn run_wrong_shard(world: &mut CellSimulation) -> Result<(), String> {
    let object = put_fully_coded_object(world)?;
    let chunk = object.chunks[0];
    let original = read_chunk(world, chunk)?.map_err(|error| error.to_string())?;
    let correct_shard = erasure::encode(chunk, SCHEME, &original).swap_remove(SCHEME.data_shards());
    let mut corrupt_shard = correct_shard.to_vec();
    corrupt_shard[100] ^= 1;

    let parity = chunk.shard_id(SCHEME, SCHEME.data_shards());
    let holder = world.holder(parity)?;
    let removed_shards = [0, 6, 7, 8].map(|number| chunk.shard_id(SCHEME, number));
    let rejection = overwrite(world, holder, parity, corrupt_shard.into());
    require(
        rejection.is_err_and(|reason| reason.contains("trailer")),
        "a shard that contradicts its trailer was accepted",
    )?;

    let mut other_chunk = original.to_vec();
    other_chunk[100] ^= 1;
    overwrite(world, holder, parity, erasure::encode(chunk, SCHEME, &other_chunk).swap_remove(SCHEME.data_shards()))?;
    for node in world.running_nodes(CELL_NAMES[0]) {
        node.chunk_store.local_store().free_chunks(&removed_shards);
    }

    require(read_chunk(world, chunk)?.is_err(), "a chunk was reconstructed from a wrong shard")?;
    (0..STABLE_MS).for_each(|_| world.step());
    require(world.stored_locations(&removed_shards).is_empty(), "repair has rebuilt shards from a wrong shard")?;
    overwrite(world, holder, parity, correct_shard)?;
    world.read_object(&object)
}

/// Tests a lifecycle transition. In this scenario blobs are otherwise coded only after a day, so only the lifecycle
/// rule can cause an object to be coded.
fn run_lifecycle_transition(world: &mut CellSimulation) -> Result<(), String> {
    let cold_object = world.put_object()?;
    let other_object = world.put_object()?;
    let rule = format!(
        "<LifecycleConfiguration><Rule><ID>cold</ID><Status>Enabled</Status><Filter><Prefix>{}</Prefix></Filter>\
         <Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>STANDARD_IA</StorageClass></Transition>\
         </Rule></LifecycleConfiguration>",
        cold_object.key
    );

    let call = RawRequest::new(Method::PUT, BUCKET, "")
        .with_query("lifecycle", "")
        .with_payload(client::Payload::Bytes(rule.into()));
    let mut tenant = world.new_client(0);
    let put_task = world.client_machine.runtime.spawn(async move { tenant.send("PUT", call).await });
    require(
        matches!(world.run_until_finished(put_task, "a request")?, RequestOutcome::Succeeded(_)),
        "the rule was not accepted",
    )?;
    world.run_until_stage(&cold_object, Stage::SomeShards)?;
    world.node_ids().into_iter().for_each(|id| world.crash_host(id, CrashKind::Power));
    world.node_ids().into_iter().for_each(|id| world.start_host(id));
    world.run_until_stage(&cold_object, Stage::SomeCopiesFreed)?;
    world.read_object(&cold_object)?;

    let listing = world.send_with_retries(Method::GET, "", None, ATTEMPTS_MAX)?.ok_or("the bucket cannot be listed")?;
    let transitioned_count = String::from_utf8_lossy(&listing.body).matches("STANDARD_IA").count();
    require(transitioned_count == 1, "the listing does not show exactly one object in the new class")?;
    require(world.stage(&other_object) == Stage::Replicated, "an object outside the rule was coded early")?;
    world.delete_object(&other_object)
}

pub(super) fn put_fully_coded_object(world: &mut CellSimulation) -> Result<TrackedObject, String> {
    let object = world.put_object()?;
    world.run_until_stage(&object, Stage::Coded)?;
    world.verify_shards(&object)?;
    world.await_coding_finished()?;
    Ok(object)
}

/// Reads a chunk of full length.
fn read_chunk(world: &mut CellSimulation, chunk: ChunkId) -> Result<Result<Bytes, GetError>, String> {
    let len = encrypted_size(blueprint().sizes.chunk_bytes);
    world.call_chunk_store(1, |chunks, deadline| async move { chunks.get(chunk, 0..len, deadline).await })
}

fn overwrite(world: &mut CellSimulation, node: HostId, id: ChunkId, bytes: Bytes) -> Result<(), String> {
    let result = world.call_chunk_store(node, |chunks, deadline| async move {
        chunks.local_store().free_chunks(&[id]);
        chunks
            .local_store()
            .put(Chunk { id, account: test_account_id(), payload: Payload::with_crcs(bytes) }, deadline)
            .await
    });
    result?.map_err(|error| error.to_string())
}

fn all_disks() -> Vec<(HostId, usize)> {
    (1..=AZ_COUNT).flat_map(|node| (0..INITIAL_DISK_COUNT).map(move |disk_slot| (node, disk_slot))).collect()
}

fn set_defects(world: &mut CellSimulation, disks: &[(HostId, usize)], defect: Option<DiskDefect>) {
    disks.iter().for_each(|(node, disk_slot)| world.set_defect(*node, *disk_slot, defect));
}

fn wait_until_out_of_service(world: &mut CellSimulation, disks: &[(HostId, usize)]) -> Result<(), String> {
    world.run_until("a defective disk does not leave service", |world| {
        disks.iter().all(|(node, disk_slot)| {
            let mut node_disks = world.hosts[node - 1]
                .node_handles()
                .into_iter()
                .flat_map(|handles| handles.context.chunks.local_store().disks());
            node_disks.any(|disk| disk_slot_of(disk.path()) == Some(*disk_slot) && !disk.is_in_service())
        })
    })
}

/// Exchanges defective disks for blank ones, starts all nodes, and waits until full redundancy is restored.
fn replace_disks(world: &mut CellSimulation, disks: &[(HostId, usize)]) -> Result<(), String> {
    wait_until_out_of_service(world, disks)?;
    disks.iter().for_each(|(node, disk_slot)| world.hosts[node - 1].disk_slots.replace_disk(*disk_slot));
    world.recover_without_restart()?;
    world.await_coding_finished()
}
