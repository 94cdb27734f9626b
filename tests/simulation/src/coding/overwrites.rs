//! A simulation scenario that overwrites 60% of a cell's space several times, with an undo log and a grace period of
//! hours. No upload may be refused, and a download that began before must still get its bytes.

use super::{object::ATTEMPTS_MAX, raw_space::OBJECT_BYTES, scenarios::require};
use crate::{
    client::{BUCKET, test_account_id},
    recorder::generate_content,
    world::CellSimulation,
};
use bulkhead_cell_chunks::disk::Disk as _;
use bulkhead_cell_index::{command::Command, index::RequestMetadata, keys, undo::UndoCommand};
use bulkhead_cell_ops::{AuthorizationContext, Caller, NodeContext, get_object};
use bulkhead_loadtest::client::{Outcome, Payload, RawRequest};
use bulkhead_model::RequestId;
use bytes::Bytes;
use futures::TryStreamExt as _;
use http::Method;

/// The space of each node's disks beyond their reserves.
const NODE_BYTES: u64 = 48 << 20;
const CONCURRENT_UPLOADS: usize = 8;
const DOWNLOADED_KEY: &str = "downloaded";
/// Many chunks, so that the download has not read the last ones ahead.
const DOWNLOADED_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SmallSpace {
    StandaloneDisk,
    ReplicatedDisks,
    CodedDisks,
    CodedCapacity,
}

pub(super) fn run(simulation: &mut CellSimulation, small_space: SmallSpace) -> Result<(), String> {
    let (object_count, pass_count) = if small_space == SmallSpace::CodedCapacity {
        (3, 12)
    } else {
        shrink_disks(simulation)?;
        (NODE_BYTES * 6 / 10 / OBJECT_BYTES, 4)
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
    put_all(simulation, [(DOWNLOADED_KEY.to_owned(), downloaded_content.clone())])?;
    let download = call_last_node(simulation, |node| async move {
        let account = test_account_id();
        let caller =
            Caller::internal(account, AuthorizationContext::root(account), RequestId(1), node.commit_deadline());
        let request = get_object::Request { bucket: BUCKET.into(), key: DOWNLOADED_KEY.into(), ..Default::default() };
        get_object::run(&node, &caller, request).await.map_err(|error| error.to_string())
    })??;
    put_all(simulation, [(DOWNLOADED_KEY.to_owned(), Bytes::new())])?;

    let content = |pass: u64, number: u64| generate_content(pass * object_count + number, OBJECT_BYTES as usize);
    for pass in 0..pass_count {
        // A different order in each pass leaves extents partly live.
        let mut numbers = Vec::from_iter(0..object_count);
        numbers.sort_by_key(|number| crate::entropy::splitmix64(pass * object_count + number));
        for batch in numbers.chunks(CONCURRENT_UPLOADS) {
            put_all(simulation, batch.iter().map(|number| (number.to_string(), content(pass, *number))))?;
        }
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
