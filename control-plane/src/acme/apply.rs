//! Applies a compare-and-swap of the state of an ACME certificate.

use super::{command::AcmeCommand, read, record::AcmeRecord};
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys,
    },
    limits::ACME_STATES_MAX,
};

pub fn compare_and_swap(changes: &mut ChangeSet<'_>, command: AcmeCommand) -> ApplyResult {
    let AcmeCommand::ReplaceAcmeState { id, expected, encrypted_state } = command;
    let current = read::encrypted_state(changes.view, &id)?;
    if current != expected && current.as_ref() != Some(&encrypted_state) {
        return Err(
            Rejection::Conflict { reason: "another router has changed the ACME state; read it again".into() }.into()
        );
    }

    if current.is_none() {
        // Evict the oldest state when the limit is reached. Unused states accumulate, because each change to the
        // routers' configuration creates a new id. If the evicted state was still in use, its routers store it again.
        let states = read::all_states(changes.view)?;
        if states.len() >= ACME_STATES_MAX
            && let Some((oldest_id, _)) = states.iter().min_by_key(|(_, record)| record.written_at)
        {
            changes.delete(keys::META, keys::acme(oldest_id));
        }
    }

    let record = AcmeRecord { encrypted_state, written_at: changes.command_time() };
    changes.put(keys::META, keys::acme(&id), &record);
    Ok(CommandResult::Ok)
}
