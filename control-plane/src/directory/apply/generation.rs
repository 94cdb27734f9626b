//! Starts a new [generation](crate::directory::record::generation): a range of routing and settings version numbers
//! above all earlier ones.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        keys, read,
        record::generation::VersionGeneration,
    },
    limits::VERSIONS_PER_GENERATION,
};

pub fn start(changes: &mut ChangeSet<'_>) -> ApplyResult {
    let generation_number =
        changes.command_time().unix_seconds().max(changes.meta.routing_version / VERSIONS_PER_GENERATION + 1);
    let settings_counter = read::settings_version(changes.view)?;
    let generation = VersionGeneration {
        first_routing_version: generation_number * VERSIONS_PER_GENERATION,
        initial_settings_counter: settings_counter.0,
        initial_settings_version: read::version_generation(changes.view)?.published_version(settings_counter),
    };

    changes.put_or_delete_meta(keys::GENERATION_KEY.into(), Some(&generation));
    changes.meta.routing_version = generation.first_routing_version;
    // A router cannot update its routing table incrementally from one generation to the next. Delete the stored routing
    // changes, so that every router checks its whole table.
    changes.clear_routing_changes()?;
    Ok(CommandResult::Ok)
}
