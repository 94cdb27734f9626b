//! After an account has moved, switches its standbys to receiving changes from the new cell, so that they need no
//! rebuild.
//!
//! This is possible because a standby that has read the whole change feed of the fenced source cell has the same data
//! as the target cell had when it started to serve the account.

use super::{propose, update_job::UpdateJob};
use crate::{
    context::Context,
    directory::{
        read,
        record::moves::{CopyRecord, MovePurpose, MoveRecord, StandbyPhase},
    },
    limits::standbys::STANDBY_CATCH_UP_TIMEOUT,
    transfers::standbys::command::StandbyCommand,
};
use anyhow::Context as _;
use bulkhead_api::SyncPoint;
use bulkhead_model::{CellId, Timestamp};
use bulkhead_transfer::{
    AccountPresence, CellClient, MoveStep,
    call::{AccountStatus, Call, PresenceCommandParams},
    import_session::ImportSession,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};

/// Whether the rebuild of a standby should wait, because [`change_source_of_standbys`] may make it unnecessary.
pub(super) fn is_source_change_expected(running_move: &MoveRecord, now: Timestamp) -> bool {
    matches!(running_move.state.step, MoveStep::Switched { .. })
        && running_move.purpose != MovePurpose::Failover
        && now < running_move.step_entered_at.plus(2 * STANDBY_CATCH_UP_TIMEOUT)
}

/// Switches the account's standbys from following `source` to following `target`. A standby for which this fails is
/// rebuilt.
pub fn change_source_of_standbys<'a>(
    cx: &'a Context,
    source: &'a CellClient,
    target: &'a CellClient,
) -> BoxFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        let mut copies = read::moves::account_copies(&cx.directory.local_view(), source.account)?;
        copies.retain(|(cell, copy)| {
            copy.standby_phase() == Some(StandbyPhase::Clearing) && cx.cell_monitor.outage(cell).is_none()
        });
        let source_changes =
            copies.into_iter().map(|(cell, copy)| change_source_of_standby(cx, source, target, cell, copy).boxed());
        tokio::time::timeout(STANDBY_CATCH_UP_TIMEOUT, join_all(Vec::from_iter(source_changes)))
            .await?
            .into_iter()
            .collect()
    })
}

async fn change_source_of_standby(
    cx: &Context,
    source: &CellClient,
    target: &CellClient,
    cell: CellId,
    record: CopyRecord,
) -> anyhow::Result<()> {
    let account = source.account;
    let copy_client =
        cx.cell_admin.transfer_client(&cell, account).await?.context("the standby's cell is out of service")?;
    let AccountPresence::Fenced { epoch } = source.status().await?.presence else { return Ok(()) };
    if record.predates_account_loss(epoch)
        || cx.cell_admin.source_of_copy(&cell, account).await?.as_ref() != Some(&source.cell)
        || copy_client.call::<bool>(&Call::IsCopyIncompleteOrRestored).await?
    {
        return Ok(());
    }

    let running_move = read::moves::running_move(&cx.directory.linearizable_view().await?, account)?;
    let switched_at = running_move.context("the move has ended")?.step_entered_at;

    target.call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: copy_client.feed_consumer_name() }).await?;
    let feed_end = source.status().await?.feed_end;
    let clients = (source, &copy_client);
    let import_session = ImportSession::begin(&copy_client, record.start_epoch).await?;
    let mut update_job = UpdateJob::start(cx, clients, import_session);
    loop {
        let report = update_job.next_report().await;
        if update_job.evaluate(report, clients, &cx.env.clock).await?.is_some() {
            break;
        }
    }
    drop(update_job);

    // Changes that are missing now would never be sent.
    let copy_status = copy_client.status().await?;
    anyhow::ensure!(copy_status.next_feed_entry >= Some(feed_end), "the standby has not received all changes");

    let first_entry_after_move = target.status().await?.first_feed_entry_as_owner;
    let parameters = PresenceCommandParams {
        feed_consumer: target.feed_consumer_name(),
        first_feed_entry_as_owner: first_entry_after_move,
        ..PresenceCommandParams::default()
    };

    copy_client
        .call::<AccountStatus>(&Call::ChangeSource { step: copy_status.import_step, params: parameters })
        .await?;

    let expected = (record.start_epoch, StandbyPhase::Clearing);
    let sync_point = Some(SyncPoint { feed_position: first_entry_after_move, at: switched_at });
    Ok(propose(
        cx,
        StandbyCommand::RecordStandbyState {
            account,
            cell,
            expected,
            to: StandbyPhase::Following,
            sync_point,
            last_error: None,
        },
    )
    .await?)
}
