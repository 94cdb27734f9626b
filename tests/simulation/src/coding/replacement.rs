//! A simulation scenario that replaces nodes of a cell whose objects are stored only as erasure-coded shards.

use super::{
    object::TrackedObject,
    scenarios::{put_fully_coded_object, require},
};
use crate::{faults::AZ_COUNT, host::CELL_NAMES, world::CellSimulation};

/// Replaces a healthy node, and then a wiped one in another AZ.
pub fn replace_nodes(world: &mut CellSimulation) -> Result<(), String> {
    // A read would queue missing shards for repair. Leave one object unread, so that only the census (the job that
    // compares a node's chunks with the index) can find its missing shards.
    let read_object = put_fully_coded_object(world)?;
    let unread_object = put_fully_coded_object(world)?;
    for (az, is_wiped) in [(world.lossy_az, false), (world.lossy_az % AZ_COUNT + 1, true)] {
        require(world.start_replacement(az, is_wiped), "a replacement does not begin")?;
        let mut outcome = Ok(());
        world.run_until("a replacement does not end", |world| {
            outcome = check_available(world, &read_object);
            outcome.is_err() || world.replacement.is_none()
        })?;

        outcome?;
        world.verify_shards(&unread_object)?;
        world.verify_shards(&read_object)?;
    }

    world.read_object(&unread_object)
}

fn check_available(world: &mut CellSimulation, object: &TrackedObject) -> Result<(), String> {
    let has_lost_chunk =
        world.running_nodes(CELL_NAMES[0]).iter().any(|node| !node.chunk_store.repair_queue().lost_chunks().is_empty());
    require(!has_lost_chunk, "a chunk was declared lost during a replacement")?;
    world.read_object(object)
}
