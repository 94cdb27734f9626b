//! Applies a step of a rotation.

use super::command::UpdateSecrets;
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, Rejection},
    keys, read,
    record::secrets::{Rotation, SecretHistory},
};

pub fn update(changes: &mut ChangeSet<'_>, UpdateSecrets { history, rotation }: UpdateSecrets) -> ApplyResult {
    if read::secrets::history(changes.view)?.revision != history.revision {
        return Err(Rejection::Conflict { reason: "another command has changed the secrets; try again".into() }.into());
    }

    let names = |rotation: &Rotation| rotation.names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match (read::secrets::rotation(changes.view)?, &rotation) {
        (None, Some(started)) => changes.audit_action("RotateSecrets".into(), names(started)),
        (Some(finished), None) => changes.audit_action("FinishRotation".into(), names(&finished)),
        (None, None) | (Some(_), Some(_)) => {}
    }

    changes.put(
        keys::META,
        keys::SECRET_HISTORY_KEY.into(),
        &SecretHistory { revision: history.revision + 1, ..history },
    );
    changes.put_or_delete_meta(keys::SECRET_ROTATION_KEY.into(), rotation.as_ref());
    Ok(CommandResult::Ok)
}
