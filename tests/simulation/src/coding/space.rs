//! Fills a tiny cell to its capacity with writes that always outrun the coder.

use super::{
    audit,
    object::{SCHEME, TRIES},
    scenarios::require,
};
use crate::{
    bays::DISK_BYTES,
    book::content,
    client::{BUCKET, account},
    host::{CELLS, Host, blueprint},
    world::World,
};
use bulkhead_cell_chunks::{ChunkId, NodeError, disk::Disk as _, payload};
use bulkhead_cell_index::coding::Phase;
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_loadtest::client::{Call, Outcome, Payload};
use bulkhead_model::{
    Blueprint, NodeId,
    raw_space::RawBudget,
    settings::{CODING, Rule, SettingValue, Settings},
};
use http::Method;
use std::{cell::Cell, collections::BTreeMap};

const OBJECTS: u64 = 10;
/// Two full chunks, so that all copies have the same length.
const OBJECT_BYTES: u64 = 128 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Response {
    Stored,
    CodingBehind,
    DiskFull,
    CellFull,
}

/// Reduces the capacity to [`OBJECTS`], and returns the budget for that.
pub fn shrink(blueprint: &mut Blueprint) -> Option<RawBudget> {
    blueprint.capacity.bytes = OBJECTS * OBJECT_BYTES + OBJECT_BYTES / 2;
    blueprint.raw_budget().map(|budget| budget.with_largest_blob(OBJECT_BYTES))
}

pub(super) fn coder_behind(world: &mut World) -> Result<(), String> {
    let mut stored = fill(world, 0)?;
    require(stored < OBJECTS, "no write had to wait for the coder")?;
    catch_up_on_full_disks(world)?;
    while stored < OBJECTS {
        stored = fill(world, stored)?;
        catch_up(world)?;
    }
    require(put(world, OBJECTS)? == Response::CellFull, "a full cell does not report that it is full")?;
    (0..OBJECTS).try_for_each(|number| {
        let reply = world.request(Method::GET, &number.to_string(), None, TRIES)?.ok_or("an object cannot be read")?;
        require(reply.body == content(number, OBJECT_BYTES as usize), "an object has wrong bytes")
    })
}

/// Pauses the coder and writes until the cell refuses. Returns the new number of objects.
fn fill(world: &mut World, stored: u64) -> Result<u64, String> {
    set_pace(world, "paused");
    for number in stored..OBJECTS {
        // Lets every node apply the previous command.
        (0..200).for_each(|_| world.step_idle());
        match put(world, number)? {
            Response::Stored => {}
            Response::CodingBehind if number > stored => return Ok(number),
            other => return Err(format!("the response to object {number} is {other:?}")),
        }
    }
    Ok(OBJECTS)
}

/// Resumes the coder, and compares the disks with the budget until it has finished.
fn catch_up(world: &mut World) -> Result<(), String> {
    let erasure = world.hardware.erasure.ok_or("the cell is not coded")?;
    let budget = world.hosts[0].parts().and_then(|parts| parts.cell.raw_budget).ok_or("there is no budget")?.total();
    let peak = Cell::new(0);
    (0..200).for_each(|_| world.step_idle());
    set_pace(world, "normal");
    world.eventually(100, |world| {
        let nodes = world.running_nodes(CELLS[0]);
        peak.set(peak.get().max(bytes_on_disks(&nodes)));
        audit::finished(&nodes, erasure)
    })?;
    require(peak.get() <= budget, &format!("the disks held {} bytes, but the budget is {budget}", peak.get()))
}

/// Takes space that the index does not count, as uploads in flight do. Only shards may use the rest.
fn catch_up_on_full_disks(world: &mut World) -> Result<(), String> {
    let config = bulkhead_cell::node::chunk_store(NodeId(1), &blueprint().sizes);
    let disks: Vec<_> = world.hosts.iter().flat_map(Host::disks).collect();
    for disk in &disks {
        let used = DISK_BYTES - disk.free_bytes().map_err(|error| error.to_string())?;
        disk.set_space(used + config.reserve_bytes() + 2 * config.extent_bytes);
    }
    await_scarcity(world, true)?;
    require(put(world, OBJECTS)? == Response::DiskFull, "an upload is not told that the disks are full")?;
    let payload = payload::Payload::seal(content(0, 100));
    let copy = payload::Chunk { id: chunk_id(1.into(), 0), account: account(), payload };
    let outcome = world.on_node(1, |chunks, deadline| async move { chunks.local().put(copy, deadline).await })?;
    require(matches!(outcome, Err(NodeError::Full)), "a copy was written into the reserve for shards")?;
    catch_up(world)?;
    disks.iter().for_each(|disk| disk.set_space(DISK_BYTES));
    await_scarcity(world, false)
}

fn await_scarcity(world: &mut World, is_scarce: bool) -> Result<(), String> {
    world.until("the nodes do not notice a change of their free space", |world| {
        let nodes = world.running_nodes(CELLS[0]);
        nodes
            .iter()
            .all(|node| node.chunks.is_room_scarce() == is_scarce && node.chunks.local().has_room() != is_scarce)
    })
}

/// The payload of all records. Like the budget, this omits padding and the copies that are about to be freed.
fn bytes_on_disks(nodes: &[audit::Node]) -> u64 {
    let bytes = |id: ChunkId| {
        let mut rows = nodes.iter().filter_map(|node| audit::coding_of(&node.replica, id.blob.into()));
        if id.as_shard().is_some() {
            OBJECT_BYTES / 2 / SCHEME.data() as u64
        } else if rows.any(|row| row.phase == Phase::ShardsOnly) {
            0
        } else {
            OBJECT_BYTES / 2
        }
    };
    nodes.iter().flat_map(|node| node.chunks.local().disks()).flat_map(|disk| disk.page(None, 1_000)).map(bytes).sum()
}

fn set_pace(world: &World, pace: &str) {
    for parts in world.hosts.iter().filter_map(Host::parts) {
        let rule = Rule { fleet: Some(SettingValue::everyone(pace.into())), cells: BTreeMap::new() };
        let settings = Settings { version: world.now, rules: [(CODING.name.to_owned(), rule)].into() };
        parts.cell.settings.take(settings).expect("a valid setting");
    }
}

fn put(world: &mut World, number: u64) -> Result<Response, String> {
    let mut client = world.client(0);
    let key = number.to_string();
    let task = world.clients.runtime.spawn(async move {
        for _ in 0..TRIES {
            let body = Payload::Bytes(content(number, OBJECT_BYTES as usize));
            match client.session().call(Call::new(Method::PUT, BUCKET, &key).payload(body)).await {
                Outcome::Ok(_) => return Some(Response::Stored),
                Outcome::Refused(why) if why.message.contains("coding_behind") => return Some(Response::CodingBehind),
                Outcome::Refused(why) if why.message.contains("disk_full") => return Some(Response::DiskFull),
                Outcome::Refused(why) if why.status == 507 => return Some(Response::CellFull),
                Outcome::Refused(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => {}
            }
            client.pause().await;
        }
        None
    });
    world.wait(task, "a PUT")?.ok_or_else(|| format!("object {number} was neither stored nor refused for space"))
}
