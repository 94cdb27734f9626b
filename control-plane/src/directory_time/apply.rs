//! Sets the directory's time back, together with the times that later records are compared with.

use super::command::TimeCommand;
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::CommandResult,
    keys, read,
};
use bulkhead_model::clock::is_far_ahead;

pub fn run(changes: &mut ChangeSet<'_>, TimeCommand::SetTimeBack { to }: TimeCommand) -> ApplyResult {
    let from = changes.command_time();
    if !is_far_ahead(from, to) {
        return Ok(CommandResult::Ok);
    }

    changes.meta.last_command_at = to;
    changes.audit_change("the stored time".into(), Some(&from), Some(&to));

    // A backup from before this time counts as one in an earlier target.
    let mut config = read::backups::backup_config(changes.view)?;
    if config.target_set_at > to {
        config.target_set_at = to;
        changes.put_or_delete_meta(keys::BACKUP_CONFIG_KEY.into(), Some(&config));
    }

    crate::accounts::apply::deletions::restart_future_windows(changes, to)?;
    Ok(CommandResult::Ok)
}
