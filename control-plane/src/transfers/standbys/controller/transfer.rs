//! Lets standbys follow a moved account into its new cell, so that they need no rebuild.
//!
//! A standby that has read the whole feed of the fenced source equals the account as the target began to serve it.

use super::{following::Following, propose};
use crate::{
    context::Context,
    directory::{
        read,
        record::moves::{CopyRecord, MoveRecord, Phase, Purpose},
    },
    limits::standbys::TRANSFER_TIMEOUT,
    transfers::standbys::command::StandbyCommand,
};
use anyhow::Context as _;
use bulkhead_api::InSync;
use bulkhead_model::{CellId, Timestamp};
use bulkhead_moves::{
    Link, Presence, Step,
    call::{Call, Status, Terms},
    series::Series,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};

/// Whether a rebuild should wait for `all`.
pub(super) fn is_expected(running: &MoveRecord, now: Timestamp) -> bool {
    matches!(running.state.step, Step::Switched { .. })
        && running.purpose != Purpose::Failover
        && now < running.since.plus(2 * TRANSFER_TIMEOUT)
}

/// A standby for which this fails is rebuilt.
pub fn all<'a>(cx: &'a Context, source: &'a Link, target: &'a Link) -> BoxFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        let mut copies = read::moves::copies(&cx.directory.local_view(), source.account)?;
        copies.retain(|(cell, copy)| copy.phase() == Some(Phase::Clearing) && cx.watch.outage(cell).is_none());
        let transfers = copies.into_iter().map(|(cell, copy)| one(cx, source, target, cell, copy).boxed());
        tokio::time::timeout(TRANSFER_TIMEOUT, join_all(Vec::from_iter(transfers))).await?.into_iter().collect()
    })
}

async fn one(cx: &Context, source: &Link, target: &Link, cell: CellId, record: CopyRecord) -> anyhow::Result<()> {
    let account = source.account;
    let copy = cx.cells.link(&cell, account).await?.context("the standby's cell is out of service")?;
    let Presence::Fenced { epoch } = source.status().await?.presence else { return Ok(()) };
    if record.predates_loss(epoch)
        || cx.cells.source_of_copy(&cell, account).await?.as_ref() != Some(&source.cell)
        || copy.call::<bool>(&Call::IsProvisional).await?
    {
        return Ok(());
    }
    let running = read::moves::running(&cx.directory.view().await?, account)?;
    let switched_at = running.context("the move has ended")?.since;

    target.call::<()>(&Call::Pin { follower: copy.follower() }).await?;
    let mut following = Following::start(cx, (source, &copy), Series::begin(&copy, record.began).await?);
    while following.next(&cx.env.clock).await?.is_none() {}
    drop(following);

    let served_from = target.status().await?.served_from;
    let terms = Terms { follower: target.follower(), served_from, ..Terms::default() };
    copy.call::<Status>(&Call::ChangeSource { step: copy.status().await?.step, terms }).await?;

    let seen = (record.began, Phase::Clearing);
    let in_sync = Some(InSync { position: served_from, at: switched_at });
    Ok(propose(cx, StandbyCommand::NoteStandby { account, cell, seen, to: Phase::Following, in_sync, trouble: None })
        .await?)
}
