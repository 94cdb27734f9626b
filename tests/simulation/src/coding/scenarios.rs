//! Faults at chosen steps of coding, which random runs would seldom hit. The seed varies timing and torn writes.

use super::object::{COPIES, Object, SCHEME, Stage, TRIES};
use crate::{
    bays::{Defect, INSTALLED, bay_of},
    client::{BUCKET, Ended, account},
    faults::{FIRST_WITH_MOVES, SLOTS},
    host::{CELLS, Down, Host, blueprint},
    net::HostId,
    world::World,
};
use bulkhead_cell_chunks::{
    ChunkId, GetError,
    disk::Fault,
    erasure,
    payload::{Chunk, Payload},
};
use bulkhead_cell_index::encryption::stored_bytes;
use bulkhead_loadtest::client::{self, Call};
use bytes::Bytes;
use http::Method;

const FIRST_SEED: u64 = 900_000;
const FIRST_WITH_REPLACEMENTS: u64 = 990_000;
/// How long a state must last to count as stable: many grace periods, censuses and passes of the coder.
const STABLE_MS: u64 = 25_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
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

impl Scenario {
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

    pub fn of(seed: u64) -> Option<Self> {
        let in_turn = |first: u64, all: &[Self]| all[(seed - first) as usize % all.len()];
        match seed {
            FIRST_SEED..FIRST_WITH_REPLACEMENTS => Some(in_turn(FIRST_SEED, &Self::WITH_FIXED_NODES)),
            FIRST_WITH_REPLACEMENTS..FIRST_WITH_MOVES => {
                Some(in_turn(FIRST_WITH_REPLACEMENTS, &Self::WITH_REPLACEMENTS))
            }
            _ => None,
        }
    }

    pub fn first_seed(self) -> u64 {
        (FIRST_SEED..FIRST_WITH_MOVES).find(|seed| Self::of(*seed) == Some(self)).expect("every scenario has seeds")
    }

    pub fn run(self, world: &mut World) -> Result<(), String> {
        (0..world.routers.len()).for_each(|at| world.start_router(at));
        let all = world.ids();
        let one = world.ids_of(world.rotten);
        match self {
            Self::Crashes => at_each_stage(world, |world, object| interrupt(world, object, &all, Down::Kill)),
            Self::PowerCuts => at_each_stage(world, |world, object| interrupt(world, object, &all, Down::Power)),
            Self::PowerCutsInOneAz => at_each_stage(world, |world, object| interrupt(world, object, &one, Down::Power)),
            Self::Deletions => at_each_stage(world, delete),
            Self::MissingDisk => missing_disk(world),
            Self::CorruptedWrites => corrupted_writes(world),
            Self::Losses => losses(world),
            Self::WrongShard => wrong_shard(world),
            Self::CoderBehind => super::space::coder_behind(world),
            Self::Transition => transition(world),
            Self::ReplacementsOfThree | Self::ReplacementsOfNine => super::replacement::replace_nodes(world),
        }?;
        world.finish_coding()?;
        world.settle()?;
        world.same_everywhere()
    }
}

pub(super) fn require(holds: bool, failure: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(failure.into()) }
}

fn at_each_stage(world: &mut World, fault: impl Fn(&mut World, &Object) -> Result<(), String>) -> Result<(), String> {
    for stage in Stage::ALL {
        let object = world.put_object()?;
        world.reach(&object, stage)?;
        world.wires.note(format_args!("{:?} has reached stage {stage:?}", object.blob));
        fault(world, &object).map_err(|why| format!("after a fault in stage {stage:?}: {why}"))?;
    }
    Ok(())
}

fn interrupt(world: &mut World, object: &Object, ids: &[HostId], how: Down) -> Result<(), String> {
    let stage = world.stage(object);
    ids.iter().for_each(|id| world.stop(*id, how));
    if ids.len() == 1 {
        world.read_object(object)?;
    }
    ids.iter().for_each(|id| world.start(*id));
    world.eventually(1, |world| require(world.running_nodes(CELLS[0]).len() == SLOTS, "a node does not start"))?;
    if stage >= Stage::Coded {
        // Repair has had no time yet to hide a shard that was not durable.
        world.verify_shards(object)?;
    }
    world.read_object(object)?;
    world.reach(object, Stage::ShardsOnly)?;
    world.finish_coding()?;
    world.read_object(object)
}

/// The data disks hang during the deletion, so the coder continues only after the blob has been released.
fn delete(world: &mut World, object: &Object) -> Result<(), String> {
    let stage = world.stage(object);
    let disks = all_disks();
    set_defects(world, &disks, Some(Defect::Hung));
    world.delete_object(object)?;
    set_defects(world, &disks, None);
    read_chunk(world, object.chunks[0])?.map_err(|error| format!("a read that began earlier fails: {error}"))?;
    let ids = [object.chunks.clone(), object.shards()].concat();
    world.eventually(200, |world| require(world.records(&ids).is_empty(), "a deleted blob has copies or shards"))?;
    world.check_references();
    require(stage >= Stage::AllShards || world.stage(object) < Stage::Coded, "a deleted blob was marked as coded")
}

/// A disk is lost during the grace period of one object, and before another is written. Both must keep their copies.
fn missing_disk(world: &mut World) -> Result<(), String> {
    let coded = world.put_object()?;
    let node = world.rotten;
    world.reach(&coded, Stage::Coded)?;
    // A running node would need longer than the short grace period to notice the loss.
    world.stop(node, Down::Power);
    world.set_defect(node, 1, Some(Defect::Emptied));
    world.start(node);
    let waiting = world.put_object()?;
    (0..STABLE_MS).for_each(|_| world.step_idle());
    require(world.stage(&coded) == Stage::Coded, "the copies were given up although a shard is missing")?;
    require(world.stage(&waiting) < Stage::Coded, "a blob was marked as coded although a shard has no disk")?;
    let chunks = [coded.chunks.clone(), waiting.chunks.clone()].concat();
    world
        .eventually(200, |world| require(world.records(&chunks).len() == COPIES * chunks.len(), "a copy is missing"))?;
    replace_disks(world, &[(node, 1)])?;
    [coded, waiting].iter().try_for_each(|object| world.read_object(object))
}

/// Every disk acknowledges a write of a shard, but stores one wrong bit.
fn corrupted_writes(world: &mut World) -> Result<(), String> {
    // Opens an extent on every disk, so that the following writes are those of records.
    let first = world.put_object()?;
    world.reach(&first, Stage::Coded)?;
    let object = world.put_object()?;
    let copies = COPIES * object.chunks.len();
    world.eventually(1, |world| require(world.records(&object.chunks).len() == copies, "a copy is missing"))?;
    require(world.stage(&object) < Stage::AllShards, "the shards were written before the fault")?;
    world.hosts.iter().flat_map(Host::disks).for_each(|disk| disk.plan(Fault::Lie(0)));
    world.reach(&object, Stage::Coded)?;
    world.end_faults();
    world.verify_shards(&object)
}

/// Each loss is repaired before the next, so later reads depend on rebuilt shards.
fn losses(world: &mut World) -> Result<(), String> {
    let object = fully_coded(world)?;
    for node in 1..=SLOTS {
        let disk = [(node % SLOTS + 1, node - 1)];
        world.stop(node, Down::Power);
        set_defects(world, &disk, Some(Defect::Failed));
        world.read_object(&object).map_err(|why| format!("without AZ {node} and a disk: {why}"))?;
        replace_disks(world, &disk)?;
    }
    // A node never takes its last disk out of service, so each keeps one here.
    let mut disks = all_disks();
    disks.retain(|(node, bay)| node % INSTALLED != *bay);
    disks.sort_by_cached_key(|_| world.rng.u64());
    let four = &disks[..SCHEME.parity()];
    let fifth = [disks[SCHEME.parity()]];
    set_defects(world, four, Some(Defect::Failed));
    world.read_object(&object).map_err(|why| format!("without the disks {four:?}: {why}"))?;
    set_defects(world, &fifth, Some(Defect::Failed));
    await_outage(world, &fifth)?;
    // Outlasts the cache of reconstructed chunks.
    (0..3_000).for_each(|_| world.step());
    require(!world.is_readable(&object, 1)?, "an object was read from too few shards")?;
    set_defects(world, &fifth, None);
    replace_disks(world, four)?;
    world.read_object(&object)
}

/// Offers a shard that contradicts its trailer. Then leaves just enough shards, of which one was coded from other
/// bytes. The chunk store is read directly, because decryption would reject a wrong chunk and hide the bug.
fn wrong_shard(world: &mut World) -> Result<(), String> {
    let object = fully_coded(world)?;
    let chunk = object.chunks[0];
    let original = read_chunk(world, chunk)?.map_err(|error| error.to_string())?;
    let right = erasure::encode(chunk, SCHEME, &original).swap_remove(SCHEME.data());
    let mut wrong = right.to_vec();
    wrong[100] ^= 1;
    let parity = chunk.shard(SCHEME, SCHEME.data());
    let holder = world.holder(parity)?;
    let removed = [0, 6, 7, 8].map(|number| chunk.shard(SCHEME, number));
    let refusal = overwrite(world, holder, parity, wrong.into());
    require(refusal.is_err_and(|why| why.contains("trailer")), "a shard that contradicts its trailer was accepted")?;
    let mut other = original.to_vec();
    other[100] ^= 1;
    overwrite(world, holder, parity, erasure::encode(chunk, SCHEME, &other).swap_remove(SCHEME.data()))?;
    for node in world.running_nodes(CELLS[0]) {
        node.chunks.local().free(&removed);
    }
    require(read_chunk(world, chunk)?.is_err(), "a chunk was reconstructed from a wrong shard")?;
    (0..STABLE_MS).for_each(|_| world.step());
    require(world.records(&removed).is_empty(), "repair has rebuilt shards from a wrong shard")?;
    overwrite(world, holder, parity, right)?;
    world.read_object(&object)
}

/// Blobs are due only after a day, so nothing but the rule can cause an object to be coded.
fn transition(world: &mut World) -> Result<(), String> {
    let cold = world.put_object()?;
    let other = world.put_object()?;
    let rule = format!(
        "<LifecycleConfiguration><Rule><ID>cold</ID><Status>Enabled</Status><Filter><Prefix>{}</Prefix></Filter>\
         <Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>STANDARD_IA</StorageClass></Transition>\
         </Rule></LifecycleConfiguration>",
        cold.key
    );
    let call = Call::new(Method::PUT, BUCKET, "").query("lifecycle", "").payload(client::Payload::Bytes(rule.into()));
    let mut tenant = world.client(0);
    let sent = world.clients.runtime.spawn(async move { tenant.ask("PUT", call).await });
    require(matches!(world.wait(sent, "a request")?, Ended::Done(_)), "the rule was not accepted")?;
    world.reach(&cold, Stage::SomeShards)?;
    world.ids().into_iter().for_each(|id| world.stop(id, Down::Power));
    world.ids().into_iter().for_each(|id| world.start(id));
    world.reach(&cold, Stage::SomeCopiesFreed)?;
    world.read_object(&cold)?;
    let listing = world.request(Method::GET, "", None, TRIES)?.ok_or("the bucket cannot be listed")?;
    let transitioned = String::from_utf8_lossy(&listing.body).matches("STANDARD_IA").count();
    require(transitioned == 1, "the listing does not show exactly one object in the new class")?;
    require(world.stage(&other) == Stage::Replicated, "an object outside the rule was coded early")?;
    world.delete_object(&other)
}

pub(super) fn fully_coded(world: &mut World) -> Result<Object, String> {
    let object = world.put_object()?;
    world.reach(&object, Stage::Coded)?;
    world.verify_shards(&object)?;
    world.finish_coding()?;
    Ok(object)
}

/// Reads a chunk of full length.
fn read_chunk(world: &mut World, chunk: ChunkId) -> Result<Result<Bytes, GetError>, String> {
    let len = stored_bytes(blueprint().sizes.chunk_bytes);
    world.on_node(1, |chunks, deadline| async move { chunks.get(chunk, 0..len, deadline).await })
}

fn overwrite(world: &mut World, node: HostId, id: ChunkId, bytes: Bytes) -> Result<(), String> {
    let stored = world.on_node(node, |chunks, deadline| async move {
        chunks.local().free(&[id]);
        chunks.local().put(Chunk { id, account: account(), payload: Payload::seal(bytes) }, deadline).await
    });
    stored?.map_err(|error| error.to_string())
}

fn all_disks() -> Vec<(HostId, usize)> {
    (1..=SLOTS).flat_map(|node| (0..INSTALLED).map(move |bay| (node, bay))).collect()
}

fn set_defects(world: &mut World, disks: &[(HostId, usize)], defect: Option<Defect>) {
    disks.iter().for_each(|(node, bay)| world.set_defect(*node, *bay, defect));
}

fn await_outage(world: &mut World, disks: &[(HostId, usize)]) -> Result<(), String> {
    world.until("a defective disk does not leave service", |world| {
        disks.iter().all(|(node, bay)| {
            let mut all = world.hosts[node - 1].parts().into_iter().flat_map(|parts| parts.cell.chunks.local().disks());
            all.any(|disk| bay_of(disk.path()) == Some(*bay) && !disk.is_in_service())
        })
    })
}

/// Exchanges defective disks for blank ones, starts all nodes, and waits for the full margin.
fn replace_disks(world: &mut World, disks: &[(HostId, usize)]) -> Result<(), String> {
    await_outage(world, disks)?;
    disks.iter().for_each(|(node, bay)| world.hosts[node - 1].bays.exchange(*bay));
    world.recover_without_restart()?;
    world.finish_coding()
}
