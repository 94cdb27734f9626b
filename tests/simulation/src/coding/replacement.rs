//! Replaces nodes of a cell whose objects have only shards.

use super::{
    object::Object,
    scenarios::{fully_coded, require},
};
use crate::{faults::SLOTS, host::CELLS, world::World};

/// Replaces a healthy node, and then a wiped one in another AZ.
pub fn replace_nodes(world: &mut World) -> Result<(), String> {
    // A read reports missing shards to repair, so one object is left for the census to find.
    let read = fully_coded(world)?;
    let unread = fully_coded(world)?;
    for (slot, is_wiped) in [(world.rotten, false), (world.rotten % SLOTS + 1, true)] {
        require(world.replace(slot, is_wiped), "a replacement does not begin")?;
        let mut outcome = Ok(());
        world.until("a replacement does not end", |world| {
            outcome = check_available(world, &read);
            outcome.is_err() || world.replacement.is_none()
        })?;
        outcome?;
        world.verify_shards(&unread)?;
        world.verify_shards(&read)?;
    }
    world.read_object(&unread)
}

fn check_available(world: &mut World, object: &Object) -> Result<(), String> {
    let has_lost = world.running_nodes(CELLS[0]).iter().any(|node| !node.chunks.repairs().lost().is_empty());
    require(!has_lost, "a chunk was declared lost during a replacement")?;
    world.read_object(object)
}
