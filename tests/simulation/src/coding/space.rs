//! A simulation scenario that fills a tiny cell to its capacity, with writes that arrive faster than the erasure-coding
//! job (the coder) processes them.

use super::{
    audit,
    object::{ATTEMPTS_MAX, SCHEME},
    scenarios::require,
};
use crate::{
    client::{BUCKET, test_account_id},
    disk_slots::DISK_BYTES,
    host::{CELL_NAMES, Host, blueprint},
    recorder::generate_content,
    world::CellSimulation,
};
use bulkhead_cell_chunks::{ChunkId, ReplicaWriteError, disk::Disk as _, payload};
use bulkhead_cell_index::coding::CodingPhase;
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_loadtest::client::{Outcome, Payload, RawRequest};
use bulkhead_model::{
    Blueprint, NodeId,
    raw_space::RawSpaceBudget,
    settings::{CODING, SettingRule, SettingValue, Settings},
};
use http::Method;
use std::{cell::Cell, collections::BTreeMap};

const OBJECT_COUNT: u64 = 10;
/// The size of each object: exactly two chunks, so that all chunk copies have the same length.
const OBJECT_BYTES: u64 = 128 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PutOutcome {
    Stored,
    CodingBehind,
    DiskFull,
    CellFull,
}

/// Reduces the capacity to [`OBJECT_COUNT`] objects, and returns the raw disk space that the blueprint budgets for that
/// capacity.
pub fn shrink(blueprint: &mut Blueprint) -> Option<RawSpaceBudget> {
    blueprint.capacity.bytes = OBJECT_COUNT * OBJECT_BYTES + OBJECT_BYTES / 2;
    blueprint.raw_space_budget().map(|budget| budget.with_largest_blob(OBJECT_BYTES))
}

pub(super) fn run_coder_behind(world: &mut CellSimulation) -> Result<(), String> {
    let mut stored_count = fill(world, 0)?;
    require(stored_count < OBJECT_COUNT, "no write had to wait for the coder")?;
    catch_up_on_full_disks(world)?;
    while stored_count < OBJECT_COUNT {
        stored_count = fill(world, stored_count)?;
        catch_up(world)?;
    }

    require(put(world, OBJECT_COUNT)? == PutOutcome::CellFull, "a full cell does not report that it is full")?;
    (0..OBJECT_COUNT).try_for_each(|number| {
        let reply = world
            .send_with_retries(Method::GET, &number.to_string(), None, ATTEMPTS_MAX)?
            .ok_or("an object cannot be read")?;
        require(reply.body == generate_content(number, OBJECT_BYTES as usize), "an object has wrong bytes")
    })
}

/// Pauses the coder and writes until the cell rejects a write. Returns the new number of objects.
fn fill(world: &mut CellSimulation, stored_count: u64) -> Result<u64, String> {
    set_coding_pace(world, "paused");
    for number in stored_count..OBJECT_COUNT {
        // Wait until every node has applied the previous write.
        (0..200).for_each(|_| world.step_idle());
        match put(world, number)? {
            PutOutcome::Stored => {}
            PutOutcome::CodingBehind if number > stored_count => return Ok(number),
            other => return Err(format!("the response to object {number} is {other:?}")),
        }
    }

    Ok(OBJECT_COUNT)
}

/// Resumes the coder, waits until it has finished, and checks that disk usage never exceeded the budget.
fn catch_up(world: &mut CellSimulation) -> Result<(), String> {
    let erasure = world.hardware.erasure.ok_or("the cell is not coded")?;
    let budget = world.hosts[0]
        .node_handles()
        .and_then(|handles| handles.context.raw_budget)
        .ok_or("there is no budget")?
        .total_bytes();
    let peak_bytes = Cell::new(0);
    (0..200).for_each(|_| world.step_idle());
    set_coding_pace(world, "normal");

    world.eventually(100, |world| {
        let nodes = world.running_nodes(CELL_NAMES[0]);
        peak_bytes.set(peak_bytes.get().max(bytes_on_disks(&nodes)));
        audit::check_coding_finished(&nodes, erasure)
    })?;

    require(
        peak_bytes.get() <= budget,
        &format!("the disks held {} bytes, but the budget is {budget}", peak_bytes.get()),
    )
}

/// Lets the coder catch up while the disks are full of data that the index does not count, as with uploads in flight.
/// Only shards may use the remaining space.
fn catch_up_on_full_disks(world: &mut CellSimulation) -> Result<(), String> {
    let config = bulkhead_cell::node::chunk_store_config(NodeId(1), &blueprint().sizes);
    let disks: Vec<_> = world.hosts.iter().flat_map(Host::disks).collect();
    for disk in &disks {
        let used_bytes = DISK_BYTES - disk.free_bytes().map_err(|error| error.to_string())?;
        disk.set_capacity(used_bytes + config.reserve_bytes() + 2 * config.extent_bytes);
    }

    wait_for_low_space_state(world, true)?;
    require(put(world, OBJECT_COUNT)? == PutOutcome::DiskFull, "an upload is not told that the disks are full")?;
    let payload = payload::Payload::with_crcs(generate_content(0, 100));
    let copy = payload::Chunk { id: chunk_id(1.into(), 0), account: test_account_id(), payload };
    let outcome =
        world.call_chunk_store(1, |chunks, deadline| async move { chunks.local_store().put(copy, deadline).await })?;
    require(matches!(outcome, Err(ReplicaWriteError::DiskFull)), "a copy was written into the reserve for shards")?;
    catch_up(world)?;
    disks.iter().for_each(|disk| disk.set_capacity(DISK_BYTES));
    wait_for_low_space_state(world, false)
}

fn wait_for_low_space_state(world: &mut CellSimulation, is_space_low: bool) -> Result<(), String> {
    world.run_until("the nodes do not notice a change of their free space", |world| {
        let nodes = world.running_nodes(CELL_NAMES[0]);
        nodes.iter().all(|node| {
            node.chunk_store.is_space_scarce() == is_space_low
                && node.chunk_store.local_store().has_space() != is_space_low
        })
    })
}

/// Returns the total payload of all stored copies and shards. Like the budget, it excludes padding and the copies that
/// are about to be freed.
fn bytes_on_disks(nodes: &[audit::RunningNode]) -> u64 {
    let payload_bytes = |id: ChunkId| {
        let mut rows = nodes.iter().filter_map(|node| audit::coded_blob_row(&node.replica, id.blob.into()));
        if id.as_shard().is_some() {
            OBJECT_BYTES / 2 / SCHEME.data_shards() as u64
        } else if rows.any(|row| row.phase == CodingPhase::ShardsOnly) {
            0
        } else {
            OBJECT_BYTES / 2
        }
    };

    nodes
        .iter()
        .flat_map(|node| node.chunk_store.local_store().disks())
        .flat_map(|disk| disk.list_page(None, 1_000))
        .map(payload_bytes)
        .sum()
}

fn set_coding_pace(world: &CellSimulation, pace: &str) {
    for handles in world.hosts.iter().filter_map(Host::node_handles) {
        let rule = SettingRule { fleet: Some(SettingValue::for_all_accounts(pace.into())), cells: BTreeMap::new() };
        let settings = Settings { version: world.now_ms, rules: [(CODING.name.to_owned(), rule)].into() };
        handles.context.settings.apply(settings).expect("a valid setting");
    }
}

fn put(world: &mut CellSimulation, number: u64) -> Result<PutOutcome, String> {
    let mut client = world.new_client(0);
    let key = number.to_string();
    let task = world.client_machine.runtime.spawn(async move {
        for _ in 0..ATTEMPTS_MAX {
            let body = Payload::Bytes(generate_content(number, OBJECT_BYTES as usize));
            match client.pick_session().send(RawRequest::new(Method::PUT, BUCKET, &key).with_payload(body)).await {
                Outcome::Ok(_) => return Some(PutOutcome::Stored),
                Outcome::Rejected(reason) if reason.message.contains("coding_behind") => {
                    return Some(PutOutcome::CodingBehind);
                }
                Outcome::Rejected(reason) if reason.message.contains("disk_full") => return Some(PutOutcome::DiskFull),
                Outcome::Rejected(reason) if reason.status == 507 => return Some(PutOutcome::CellFull),
                Outcome::Rejected(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => {}
            }

            client.pause().await;
        }

        None
    });

    world
        .run_until_finished(task, "a PUT")?
        .ok_or_else(|| format!("object {number} was neither stored nor refused for space"))
}
