//! A simulation scenario that replaces nodes of a cell whose objects are stored only as erasure-coded shards.

use super::{
    object::TrackedObject,
    scenarios::{put_fully_coded_object, require},
};
use crate::{faults::AZ_COUNT, host::CELL_NAMES, world::CellSimulation};

/// Replaces a healthy node, and then a node in another AZ that has lost all its data.
pub fn replace_nodes(simulation: &mut CellSimulation) -> Result<(), String> {
    // A read would queue missing shards for repair. Leave one object unread, so that only the census (the job that
    // compares a node's chunks with the index) can find its missing shards.
    let polled_object = put_fully_coded_object(simulation)?;
    let unread_object = put_fully_coded_object(simulation)?;
    for (az, is_wiped) in [(simulation.data_loss_az, false), (simulation.data_loss_az % AZ_COUNT + 1, true)] {
        require(simulation.start_replacement(az, is_wiped), "a replacement does not begin")?;
        let mut outcome = Ok(());
        simulation.run_until("a replacement does not end", |simulation| {
            outcome = check_available(simulation, &polled_object);
            outcome.is_err() || simulation.replacement.is_none()
        })?;

        outcome?;
        simulation.verify_shards(&unread_object)?;
        simulation.verify_shards(&polled_object)?;
    }

    simulation.read_object(&unread_object)
}

fn check_available(simulation: &mut CellSimulation, object: &TrackedObject) -> Result<(), String> {
    let has_lost_chunk = simulation
        .running_nodes(CELL_NAMES[0])
        .iter()
        .any(|node| !node.chunk_store.repair_queue().lost_chunks().is_empty());
    require(!has_lost_chunk, "a chunk was declared lost during a replacement")?;
    simulation.read_object(object)
}
