//! `/v1/accounts/{account}/reservation`: capacity that a cell reserves for one account.

use crate::{
    context::Context,
    directory::{
        command::{Command, Rejection},
        read,
        record::Account as AccountRecord,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
    },
};
use axum::extract::State;
use bulkhead_api::Account;
use bulkhead_model::{
    AccountId,
    api::{
        cell::ACCOUNT_USAGE,
        control_plane::{Reservation, ResourceAmounts},
    },
};

/// Replaces an account's reservation if its cell has enough capacity. As with limits, the reservation is recorded
/// before it is sent to the cell.
pub async fn set(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    JsonBody(reservation): JsonBody<Reservation>,
) -> ApiResult<Account> {
    let account = read::account(&cx.directory.linearizable_view().await?, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    reservation.validate(&account.quota).map_err(HttpError::bad_request)?;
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
async fn usage_of_other_accounts(
    cx: &Context,
    id: AccountId,
    account: &AccountRecord,
) -> Result<ResourceAmounts, HttpError> {
    let Some(cell) = cx.directory.local_cell(&account.cell)? else { return Ok(ResourceAmounts::default()) };
    if cx.cell_monitor.recent_observation(&account.cell).is_none() {
        cx.cell_monitor.observe(&cx.cell_admin, &account.cell, &cell).await;
    }

    let own_usage = cx.cell_admin.get(&account.cell, ACCOUNT_USAGE.with_ids(&id)).await?;
    let cell_total = cx.cell_monitor.used_capacity(&account.cell, &cell);
    let reserved = account.reserved;
    let own_bytes = own_usage.bytes.max(reserved.bytes);
    let own_objects = own_usage.objects.max(reserved.objects);

    Ok(ResourceAmounts {
        bytes: cell_total.bytes.saturating_sub(own_bytes),
        objects: cell_total.objects.saturating_sub(own_objects),
        ..ResourceAmounts::default()
    })
}
