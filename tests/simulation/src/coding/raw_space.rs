//! A simulation scenario that fills a tiny cell to its capacity, with writes that arrive faster than the erasure-coding
//! job processes them.

use super::{
    object::{ATTEMPTS_MAX, SCHEME},
    scenarios::require,
    shard_audit,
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
    settings::{ERASURE_CODING_PACE, ScopedSettingValues, SettingValue, Settings},
};
use http::Method;
use std::{cell::Cell, collections::BTreeMap};

const OBJECT_COUNT: u64 = 10;
/// The size of each object: exactly two chunks, so that all chunk copies have the same length.
pub(super) const OBJECT_BYTES: u64 = 128 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PutOutcome {
    Stored,
    CodingBehind,
    DiskFull,
    CellFull,
}

/// Reduces the capacity to [`OBJECT_COUNT`] objects, and returns the raw disk space that the blueprint budgets for that
/// capacity.
pub fn shrink_capacity(blueprint: &mut Blueprint) -> Option<RawSpaceBudget> {
    blueprint.capacity.bytes = OBJECT_COUNT * OBJECT_BYTES + OBJECT_BYTES / 2;
    blueprint.raw_space_budget().map(|budget| budget.with_blob_bytes_max(OBJECT_BYTES))
}

pub(super) fn run_coding_falls_behind(simulation: &mut CellSimulation) -> Result<(), String> {
    let mut stored_count = write_until_rejected(simulation, 0)?;
    require(stored_count < OBJECT_COUNT, "no write had to wait for the coder")?;
    finish_coding_on_full_disks(simulation)?;
    while stored_count < OBJECT_COUNT {
        stored_count = write_until_rejected(simulation, stored_count)?;
        finish_coding_within_budget(simulation)?;
    }

    require(
        put_numbered_object(simulation, OBJECT_COUNT)? == PutOutcome::CellFull,
        "a full cell does not report that it is full",
    )?;
    (0..OBJECT_COUNT).try_for_each(|number| {
        let reply = simulation
            .send_with_retries(Method::GET, &number.to_string(), None, ATTEMPTS_MAX)?
            .ok_or("an object cannot be read")?;
        require(reply.body == generate_content(number, OBJECT_BYTES as usize), "an object has wrong bytes")
    })
}

/// Pauses erasure coding and writes until the cell rejects a write. Returns the new number of objects.
fn write_until_rejected(simulation: &mut CellSimulation, stored_count: u64) -> Result<u64, String> {
    set_coding_pace(simulation, "paused");
    for number in stored_count..OBJECT_COUNT {
        // Wait until every node has applied the previous write.
        (0..200).for_each(|_| simulation.step_idle());
        match put_numbered_object(simulation, number)? {
            PutOutcome::Stored => {}
            PutOutcome::CodingBehind if number > stored_count => return Ok(number),
            other => return Err(format!("the response to object {number} is {other:?}")),
        }
    }

    Ok(OBJECT_COUNT)
}

/// Resumes erasure coding, waits until it has finished, and checks that disk usage never exceeded the raw space budget
/// (see [`shrink_capacity`]).
fn finish_coding_within_budget(simulation: &mut CellSimulation) -> Result<(), String> {
    let erasure = simulation.layout.erasure.ok_or("the cell is not coded")?;
    let budget = simulation.hosts[0]
        .node_handles()
        .and_then(|handles| handles.context.raw_space_budget)
        .ok_or("there is no budget")?
        .total_bytes();
    let peak_bytes = Cell::new(0);
    (0..200).for_each(|_| simulation.step_idle());
    set_coding_pace(simulation, "normal");

    simulation.eventually(100, |simulation| {
        let nodes = simulation.running_nodes(CELL_NAMES[0]);
        peak_bytes.set(peak_bytes.get().max(bytes_on_disks(&nodes)));
        shard_audit::check_coding_finished(&nodes, erasure)
    })?;

    require(
        peak_bytes.get() <= budget,
        &format!("the disks held {} bytes, but the budget is {budget}", peak_bytes.get()),
    )
}

/// Lets erasure coding finish while the disks are full of data that the index does not count, as with uploads in
/// flight. Only shards may use the remaining space.
fn finish_coding_on_full_disks(simulation: &mut CellSimulation) -> Result<(), String> {
    let config = bulkhead_cell::node::chunk_store_config(NodeId(1), &blueprint().sizes);
    let disks: Vec<_> = simulation.hosts.iter().flat_map(Host::disks).collect();
    for disk in &disks {
        let used_bytes = DISK_BYTES - disk.free_bytes().map_err(|error| error.to_string())?;
        disk.set_capacity(used_bytes + config.reserve_bytes() + 2 * config.extent_bytes);
    }

    wait_for_low_space_state(simulation, true)?;
    require(
        put_numbered_object(simulation, OBJECT_COUNT)? == PutOutcome::DiskFull,
        "an upload is not told that the disks are full",
    )?;
    let payload = payload::Payload::with_crcs(generate_content(0, 100));
    let chunk_copy = payload::Chunk { id: chunk_id(1.into(), 0), account: test_account_id(), payload };
    let outcome = simulation.call_chunk_store(1, |chunk_store, deadline| async move {
        chunk_store.local_store().put(chunk_copy, deadline).await
    })?;
    require(matches!(outcome, Err(ReplicaWriteError::DiskFull)), "a copy was written into the reserve for shards")?;
    finish_coding_within_budget(simulation)?;
    disks.iter().for_each(|disk| disk.set_capacity(DISK_BYTES));
    wait_for_low_space_state(simulation, false)
}

fn wait_for_low_space_state(simulation: &mut CellSimulation, is_space_low: bool) -> Result<(), String> {
    simulation.run_until("the nodes do not notice a change of their free space", |simulation| {
        let nodes = simulation.running_nodes(CELL_NAMES[0]);
        nodes.iter().all(|node| {
            node.chunk_store.is_space_scarce() == is_space_low
                && node.chunk_store.local_store().has_space() != is_space_low
        })
    })
}

/// Returns the total payload of all stored copies and shards. Like the raw space budget, it excludes padding and the
/// copies that are about to be freed.
fn bytes_on_disks(nodes: &[shard_audit::RunningNode]) -> u64 {
    let payload_bytes = |id: ChunkId| {
        let mut rows = nodes.iter().filter_map(|node| shard_audit::coded_blob_row(&node.replica, id.blob.into()));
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

fn set_coding_pace(simulation: &CellSimulation, pace: &str) {
    for handles in simulation.hosts.iter().filter_map(Host::node_handles) {
        let scoped_values =
            ScopedSettingValues { fleet: Some(SettingValue::for_all_accounts(pace.into())), cells: BTreeMap::new() };
        let settings = Settings {
            version: simulation.now_ms,
            scoped_values: [(ERASURE_CODING_PACE.name.to_owned(), scoped_values)].into(),
        };
        handles.context.settings.apply(settings).expect("a valid setting");
    }
}

fn put_numbered_object(simulation: &mut CellSimulation, number: u64) -> Result<PutOutcome, String> {
    let mut client = simulation.new_client(0);
    let key = number.to_string();
    let task = simulation.client_machine.runtime.spawn(async move {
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

            client.pause_before_retry().await;
        }

        None
    });

    simulation
        .run_until_finished(task, "a PUT")?
        .ok_or_else(|| format!("object {number} was neither stored nor refused for space"))
}
