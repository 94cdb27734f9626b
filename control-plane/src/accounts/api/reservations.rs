//! `/v1/accounts/{account}/reservation`: capacity that a cell reserves for one account.

use crate::{
    context::Context,
    directory::{
        command::{Command, Rejection},
        read,
        record::Account as AccountRecord,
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
    api::control_plane::{Reservation, Stats},
};

/// Replaces an account's reservation if its cell has enough capacity. As with limits, the reservation is recorded
/// before it is sent to the cell.
pub async fn set(
    State(cx): State<Context>,
    Id(id): Id<AccountId>,
    Body(reservation): Body<Reservation>,
) -> Reply<Account> {
    let account = read::account(&cx.directory.view().await?, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    reservation.validate(&account.quota).map_err(Failure::invalid)?;
    let other_accounts_usage = usage_of_other_accounts(&cx, id, &account).await?;
    super::apply_change(
        cx,
        id,
        Command::SetReservation { account: id, reserved: reservation.into(), other_accounts_usage },
    )
    .await
}

/// Returns the storage that the other accounts in the cell use or have reserved, as last measured. Request rates are
/// not counted, because they fluctuate and an overloaded cell divides its capacity among accounts by weight.
async fn usage_of_other_accounts(cx: &Context, id: AccountId, account: &AccountRecord) -> Result<Stats, Failure> {
    let Some(cell) = cx.directory.local_cell(&account.cell)? else { return Ok(Stats::default()) };
    if cx.watch.latest(&account.cell).is_none() {
        cx.watch.observe(&cx.cells, &account.cell, &cell).await;
    }

    let own_usage = cx.cells.usage(&account.cell, id).await?;
    let cell_total = cx.watch.used_capacity(&account.cell, &cell);
    let reserved = account.reserved;
    let own_bytes = own_usage.bytes.max(reserved.bytes);
    let own_objects = own_usage.objects.max(reserved.objects);

    Ok(Stats {
        bytes: cell_total.bytes.saturating_sub(own_bytes),
        objects: cell_total.objects.saturating_sub(own_objects),
        ..Stats::default()
    })
}
