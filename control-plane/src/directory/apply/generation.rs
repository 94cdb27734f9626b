//! Starts a [generation](crate::directory::record::generation) of version numbers.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::Done,
        keys, read,
        record::generation::Generation,
    },
    limits::GENERATION_VERSIONS,
};

pub fn begin(set: &mut ChangeSet<'_>) -> Decision {
    let number = set.time().seconds().max(set.meta.routing_version / GENERATION_VERSIONS + 1);
    let counter = read::settings_version(set.view)?;
    let generation = Generation {
        first: number * GENERATION_VERSIONS,
        settings_counter: counter.0,
        settings_version: read::generation(set.view)?.published(counter),
    };
    set.put_or_delete(keys::GENERATION_KEY.into(), Some(&generation));
    set.meta.routing_version = generation.first;
    // No change leads from an earlier generation to this one, so every router checks its whole table.
    set.clear_changes()?;
    Ok(Done::Ok)
}
