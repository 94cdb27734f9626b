//! `/v1/accounts/{account}/reservation`: capacity that a cell reserves for one account.

use crate::{
    context::Context,
    directory::{
        command::{Command, Refusal},
        read,
        record::Account as Record,
    },
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
    },
};
use axum::extract::State;
use bulkhead_api::Account;
use bulkhead_model::{
    AccountId,
    api::control_plane::{Figures, Reservation},
};

/// Replaces what is reserved for an account, if its cell has that much. Recorded first, like limits.
pub async fn set(State(cx): State<Context>, Id(id): Id<AccountId>, Body(wanted): Body<Reservation>) -> Reply<Account> {
    let known = read::account(&cx.directory.view().await?, id)?.ok_or(Refusal::NoSuchAccount(id))?;
    wanted.validate(&known.quota).map_err(Failure::invalid)?;
    let others = others(&cx, id, &known).await?;
    super::change(cx, id, Command::SetReservation { account: id, reserved: wanted.into(), others }).await
}

/// What the other accounts of its cell hold and have reserved, as last measured. Their requests are not counted: they vary, and a busy cell is shared by weight.
async fn others(cx: &Context, id: AccountId, known: &Record) -> Result<Figures, Failure> {
    let Some(cell) = cx.directory.local_cell(&known.cell)? else { return Ok(Figures::default()) };
    if cx.watch.of(&known.cell).is_none() {
        cx.watch.look(&cx.cells, &known.cell, &cell).await;
    }
    let own = cx.cells.usage(&known.cell, id).await?;
    let all = cx.watch.figures(&known.cell, &cell);
    let has = known.reserved;
    let bytes = own.bytes.max(has.bytes);
    let objects = own.objects.max(has.objects);
    Ok(Figures {
        bytes: all.bytes.saturating_sub(bytes),
        objects: all.objects.saturating_sub(objects),
        ..Figures::default()
    })
}
