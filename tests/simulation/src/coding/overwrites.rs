//! A simulation scenario that overwrites 60% of a cell's space several times, with an undo log and a grace period of
//! hours. No upload may be refused, and a download that began before must still get its bytes. One upload
//! passes through the spool.

use super::{object::ATTEMPTS_MAX, raw_space::OBJECT_BYTES, scenarios::require};
use crate::{
    client::{BUCKET, test_account_id},
    host::CrashKind,
    recorder::generate_content,
    world::CellSimulation,
};
use bulkhead_cell_chunks::disk::Disk as _;
use bulkhead_cell_index::{command::Command, index::RequestMetadata, keys, undo::UndoCommand};
use bulkhead_cell_limits::space::MISSED_ROUNDS_UNTIL_READS_ARE_IGNORED;
use bulkhead_cell_ops::{AuthorizationContext, Caller, NodeContext, body::Body, get_object, put_object};
use bulkhead_loadtest::client::{Outcome, Payload, RawRequest};
use bulkhead_model::{NodeId, RequestId};
use bytes::Bytes;
use futures::{TryFutureExt as _, TryStreamExt as _};
use http::Method;
use std::time::Duration;
use tokio::time::sleep;

/// The space of each node's disks beyond their reserves.
const NODE_BYTES: u64 = 48 << 20;
const CONCURRENT_UPLOADS: usize = 8;
const DOWNLOADED_KEY: &str = "downloaded";
/// Many chunks, so that the download has not read the last ones ahead.
const DOWNLOADED_BYTES: usize = 512 << 10;
const SPOOL_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SmallSpace {
    StandaloneDisk,
    ReplicatedDisks,
    /// The first node is down during the overwrites.
    ReplicatedDisksWithNodeDown,
    CodedDisks,
    CodedCapacity,
}

pub(super) fn run(simulation: &mut CellSimulation, small_space: SmallSpace) -> Result<(), String> {
    let is_node_down = small_space == SmallSpace::ReplicatedDisksWithNodeDown;
    let (object_count, pass_count) = if small_space == SmallSpace::CodedCapacity {
        (3, 12)
    } else {
        shrink_disks(simulation)?;
        (NODE_BYTES * 6 / 10 / OBJECT_BYTES, if is_node_down { 2 } else { 4 })
    };

    let enable_undo_log = Command::Undo(UndoCommand::SetDays { account: test_account_id(), days: Some(7) });
    call_last_node(simulation, |node| async move {
        let outcome = node.index.execute(RequestMetadata::default(), enable_undo_log, node.commit_deadline()).await;
        require(matches!(outcome, Ok(Ok(_))), "the undo log cannot be enabled")
    })??;

    // The tiny cell has no space for a larger object.
    let downloaded_bytes =
        if small_space == SmallSpace::CodedCapacity { OBJECT_BYTES as usize } else { DOWNLOADED_BYTES };
    let downloaded_content = generate_content(u64::MAX, downloaded_bytes);
    put_through_spool(simulation, DOWNLOADED_KEY, downloaded_content.clone())?;
    let download = call_last_node(simulation, |node| async move {
        let caller = root_caller(&node, RequestId(1));
        let request = get_object::Request { bucket: BUCKET.into(), key: DOWNLOADED_KEY.into(), ..Default::default() };
        get_object::run(&node, &caller, request).await.map_err(|error| error.to_string())
    })??;
    put_all(simulation, [(DOWNLOADED_KEY.to_owned(), Bytes::new())])?;
    if is_node_down {
        stop_first_node(simulation)?;
    }

    let content = |pass: u64, number: u64| generate_content(pass * object_count + number, OBJECT_BYTES as usize);
    for pass in 0..pass_count {
        // A different order in each pass leaves extents partly live.
        let mut numbers = Vec::from_iter(0..object_count);
        numbers.sort_by_key(|number| crate::entropy::splitmix64(pass * object_count + number));
        for batch in numbers.chunks(CONCURRENT_UPLOADS) {
            put_all(simulation, batch.iter().map(|number| (number.to_string(), content(pass, *number))))?;
        }
    }

    if is_node_down {
        simulation.start_host(1);
        simulation.await_identical_indexes()?;
    }

    let received = call_last_node(simulation, |_| download.body.try_collect::<Vec<Bytes>>())?;
    let received = received.map_err(|error| format!("the running download failed: {error}"))?;
    require(received.concat() == downloaded_content, "the running download has wrong bytes")?;
    let cell_state =
        call_last_node(
            simulation,
            |node| async move { keys::meta::cell_state().get(node.index.local_view().reader()) },
        )?;
    let history_bytes = cell_state.map_err(|error| error.to_string())?.unwrap_or_default().undo_logs.size.bytes;
    require(small_space != SmallSpace::CodedCapacity || history_bytes > 0, "all history was dropped")?;

    (0..object_count).try_for_each(|number| {
        let reply = simulation.send_with_retries(Method::GET, &number.to_string(), None, ATTEMPTS_MAX)?;
        require(reply.is_some_and(|reply| reply.body == content(pass_count - 1, number)), "an object was not read back")
    })
}

fn shrink_disks(simulation: &mut CellSimulation) -> Result<(), String> {
    let spaces = |simulation: &CellSimulation| -> Option<Vec<_>> {
        let hosts = simulation.hosts.iter();
        hosts.map(|host| host.node_handles()?.context.chunks.local_store().space_for_chunks()).collect()
    };
    simulation.run_until("the free space stays unknown", |simulation| spaces(simulation).is_some())?;

    for (host, space) in simulation.hosts.iter().zip(spaces(simulation).unwrap_or_default()) {
        let disks = host.disks();
        let surplus_bytes = (space.free_bytes.unsigned_abs() - NODE_BYTES) / disks.len() as u64;
        for disk in disks {
            disk.set_capacity(disk.total_bytes().ok_or("the size of a disk is unknown")? - surplus_bytes);
        }
    }
    Ok(())
}

/// Stops the first node, and waits until the others no longer keep garbage for its reads.
fn stop_first_node(simulation: &mut CellSimulation) -> Result<(), String> {
    simulation.crash_host(1, CrashKind::Kill);
    simulation.run_until("the stopped node does not count as silent", |simulation| {
        let mut other_nodes = simulation.hosts.iter().filter_map(|host| host.node_handles());
        other_nodes
            .all(|node| node.context.chunks.missed_status_rounds(NodeId(1)) >= MISSED_ROUNDS_UNTIL_READS_ARE_IGNORED)
    })
}

/// Uploads an object while the account's memory for bodies is taken, until the first chunk is in the spool.
fn put_through_spool(simulation: &mut CellSimulation, key: &str, content: Bytes) -> Result<(), String> {
    let request = put_object::Request::new(BUCKET.into(), key.into(), Body::from_bytes(content));
    call_last_node(simulation, |node| async move {
        let budget = node.memory_budgets.incoming.for_account(test_account_id());
        // The chunks are so small that they can also use the reserve for small bodies.
        let mut all_memory = Vec::new();
        while let Ok(reservation) = budget.acquire(node.chunking.chunk_bytes).await {
            all_memory.push(reservation);
        }

        let release_memory = async {
            while node.spool.used_bytes() == 0 {
                sleep(SPOOL_POLL_INTERVAL).await;
            }
            drop(all_memory);
            Ok(())
        };

        let caller = root_caller(&node, RequestId(2));
        let put = put_object::run(&node, &caller, request).map_err(|error| error.to_string());
        futures::future::try_join(put, release_memory).await?;
        require(node.spool.used_bytes() == 0, "a finished upload has bytes in the spool")
    })?
}

fn root_caller(node: &NodeContext, request_id: RequestId) -> Caller {
    let account = test_account_id();
    Caller::internal(account, AuthorizationContext::root(account), request_id, node.commit_deadline())
}

fn call_last_node<F: Future<Output: Send + 'static> + Send + 'static>(
    simulation: &mut CellSimulation,
    call: impl FnOnce(NodeContext) -> F,
) -> Result<F::Output, String> {
    let host = simulation.hosts.last().ok_or("there is no node")?;
    let (machine, handles) = host.machine.as_ref().zip(host.node_handles()).ok_or("the node is down")?;
    let task = machine.runtime.spawn(call(handles.context.clone()));
    simulation.run_until_finished(task, "a call of a node")
}

/// Uploads the objects concurrently. Retries only if the client has given up waiting.
fn put_all(simulation: &mut CellSimulation, objects: impl IntoIterator<Item = (String, Bytes)>) -> Result<(), String> {
    let mut tasks = Vec::new();
    for (index, (key, body)) in objects.into_iter().enumerate() {
        let mut client = simulation.new_client(index);
        tasks.push(simulation.client_machine.runtime.spawn(async move {
            for _ in 0..ATTEMPTS_MAX {
                let request = RawRequest::new(Method::PUT, BUCKET, &key).with_payload(Payload::Bytes(body.clone()));
                match client.pick_session().send(request).await {
                    Outcome::Ok(_) => return Ok(()),
                    Outcome::Rejected(reason) => return Err(format!("{key} was refused: {}", reason.message)),
                    Outcome::Unsent(_) | Outcome::Unknown(_) => client.pause_before_retry().await,
                }
            }
            Err(format!("the upload of {key} always timed out"))
        }));
    }
    tasks.into_iter().try_for_each(|task| simulation.run_until_finished(task, "an upload")?)
}
