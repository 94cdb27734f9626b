//! Admin calls that concern the destination buckets of S3 replication.

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::{command::Command, resend};
use bulkhead_cell_ops::replication_object_lock::destination_lacks_object_lock;
use bulkhead_model::{
    AccountId,
    api::{
        cell::ResendReplicas,
        control_plane::{CheckReplicationDestination, DestinationCheckResult},
    },
};

/// Reports whether a replication destination bucket is missing the Object Lock configuration that it needs.
pub(super) async fn check_object_lock(
    admin: AdminState,
    request: CheckReplicationDestination,
) -> Result<DestinationCheckResult, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    Ok(DestinationCheckResult {
        lacks_object_lock: destination_lacks_object_lock(&admin.node_context, &view, &request)?,
    })
}

/// Queues one page of an account's object versions for replication again, because their replicas in the destination
/// bucket may be lost. Returns the position of the next page.
pub(super) async fn resend(
    admin: AdminState,
    account: AccountId,
    request: ResendReplicas,
) -> Result<Option<String>, AdminError> {
    let command_and_next_position =
        admin.run_linearizable_read(move |view| resend::next_resend_command(view, account, request)).await?;
    let Some((command, next)) = command_and_next_position else { return Ok(None) };
    if next.is_none() || !command.versions.is_empty() {
        admin.execute(Command::ResendReplicas(account, command)).await?;
    }
    Ok(next.map(|position| position.encode()))
}
