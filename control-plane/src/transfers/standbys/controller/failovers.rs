//! Finishes a failover that the directory has decided.
//!
//! [`crate::transfers::standbys::plan::names`] decides which buckets and keys the account has afterwards.

use super::propose;
use crate::{
    accounts::plan::deliver,
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{MoveRecord, Purpose},
    },
    limits::{MOVE_RETRY_PAUSE, TROUBLE_AFTER},
    transfers::{
        moves::{self, command::MoveCommand},
        standbys::{
            command::StandbyCommand,
            plan::{
                activation::{self, Source},
                names,
            },
        },
    },
};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    Event, Link, Order, Presence, Step,
    call::{Call, Failure, Status, Terms},
    series::Series,
};
use bulkhead_service::fail_point::FailPoint;

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}

/// Activates the standby, retrying until it succeeds.
pub async fn finish(cx: &Context, account: AccountId) -> Result<(), CellError> {
    let began = cx.env.clock.now();
    loop {
        let record = read::moves::running(&cx.directory.local_view(), account).map_err(DirectoryError::from)?;
        let Some(record) = record.filter(|record| record.purpose == Purpose::Failover) else { return Ok(()) };
        let activated = match cx.cells.link(&record.state.to, account).await? {
            Some(target) => activate(cx, &target, &record).await,
            None => Ok(()),
        };
        match activated {
            Ok(()) => {
                let ended =
                    moves::plan::record(cx, account, record.state.epoch, Event::Finish { pause_ms: None }).await?;
                ended.iter().for_each(|ended| moves::plan::tell(account, &ended.state));
            }
            Err(failure) if record.trouble.is_none() && cx.env.clock.now() >= began + TROUBLE_AFTER => {
                let trouble = Some(failure.to_string());
                moves::plan::propose(cx, MoveCommand::NoteMove { account, trouble, expected_pause_ms: None }).await?;
            }
            Err(_) => tokio::time::sleep(MOVE_RETRY_PAUSE).await,
        }
    }
}

pub(super) async fn activate(cx: &Context, target: &Link, record: &MoveRecord) -> Result<(), Failure> {
    let account = target.account;
    let state = &record.state;
    let Step::Switched { claims } = state.step else { return Ok(()) };
    let mut status = target.status().await?;
    // The target was deposed by an earlier failover, and still has its unsent versions.
    if let Presence::Fenced { epoch } = status.presence
        && epoch <= state.epoch
    {
        status = target.order(Order::Keep { epoch }, Terms::default()).await?;
    }
    if let Presence::Copy { began } = status.presence {
        if began > state.epoch {
            // The record is from an old snapshot of the directory, and the recovery will end it.
            return Err(transient("the account's copy is newer than this failover").of(&target.cell));
        }
        // A worker that still reaches the old cell must not import a deleted bucket or key after they are listed.
        let series = Series::begin(target, began).await?;
        let drop = names::deleted(cx, target, target.call(&Call::Holdings).await?, began).await?;
        series.check(target, &target.call::<Status>(&drop).await?)?;
        FailPoint::MoveStep.pass();
        let failover = crate::transfers::standbys::read::failover(&cx.directory.local_view(), account, &state.from);
        let failover = failover.map_err(transient)?;
        // A failover to a stale copy has its list of unsent changes closed from the start.
        let followed = failover.as_ref().filter(|failover| failover.unsent.is_none()).map(|_| state.from.clone());
        let source = Source::Copy { in_sync: failover.and_then(|failover| failover.in_sync), followed };
        status = activation::activate(cx, target, source, began, state.home().1, claims).await?;
        FailPoint::MoveStep.pass();
    }
    if !matches!(status.presence, Presence::Serving { .. }) {
        return Err(transient(status.presence).of(&target.cell));
    }
    names::adopt(cx, &target.cell, &target.call(&Call::Holdings).await?).await.map_err(transient)?;
    // The quota and limits may have changed since they were copied.
    deliver::deliver(&cx.directory, &cx.cells, account, None).await.map_err(transient)?;
    names::release(cx, target, target.call(&Call::Holdings).await?, (claims, record.began)).await.map_err(transient)?;
    let from = state.from.clone();
    let epoch = state.epoch;
    let position = status.position.to_vec();
    propose(cx, StandbyCommand::NoteFailover { account, from, epoch, position }).await.map_err(transient)
}
