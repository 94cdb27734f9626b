//! Admin calls that join the cell to a fleet and report the cell's inventory (its accounts, keys and bucket names) to
//! the fleet's directory.

use super::{AdminState, error::AdminError, routing::parse_id};
use axum::{
    extract::{Query, Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_cell_index::{
    cell_recovery,
    command::{Command, Rejection},
    directory_recovery, inventory,
};
use bulkhead_model::{
    AccountId,
    api::cell::{
        INVENTORY_PAGE_ACCOUNTS_MAX, INVENTORY_PAGE_BUCKETS_MAX, JoinFleet, LargeAccount, StoredAccount, StoredBucket,
        StoredConfiguration, StoredCopy,
    },
    headers,
    inventory::InventoryDigest,
    tombstone::Tombstone,
};
use bulkhead_raft_store::ReadError;
use serde::Deserialize;

pub(super) async fn join(admin: AdminState, JoinFleet { fleet }: JoinFleet) -> Result<(), AdminError> {
    admin.execute(Command::JoinFleet { fleet }).await?;
    Ok(())
}

/// Replaces the opaque text that the control plane stores in the cell for use when it
/// recovers its directory.
pub(super) async fn put_fleet_recovery_notes(admin: AdminState, notes: String) -> Result<(), AdminError> {
    admin.execute(Command::PutFleetRecoveryNotes(notes)).await?;
    Ok(())
}

/// Query parameters of a paged list. The page starts after the account id or name in `after`.
#[derive(Deserialize)]
pub(super) struct PageQuery {
    pub after: Option<String>,
}

pub(super) async fn inventory_digest(admin: AdminState) -> Result<InventoryDigest, AdminError> {
    let read_future = admin.run_linearizable_read(|view| {
        Ok((inventory::inventory_digest(view.reader())?, cell_recovery::latest_recovery(view.reader())?))
    });
    let (digest, recovery) = read_future.await?;

    // Fail until the cell's recovery has finished. The recovered index may be missing recent deletions, and the
    // directory would otherwise add the deleted access keys and buckets again.
    if recovery.is_some_and(|recovery| !recovery.is_finished) {
        return Err(ReadError("the cell's recovery has not finished".into()).into());
    }
    Ok(digest)
}

pub(super) async fn list_accounts(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<StoredAccount>, AdminError> {
    let after: Option<AccountId> = after.map(|after| parse_id(&after)).transpose()?;
    let default_quota = admin.reserved_capacity.default_quota;
    let read_future = admin.run_linearizable_read(move |view| {
        inventory::accounts(view.reader(), &default_quota, after, INVENTORY_PAGE_ACCOUNTS_MAX)
    });
    read_future.await
}

pub(super) async fn list_buckets(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<StoredBucket>, AdminError> {
    let after = after.unwrap_or_default();
    let read_future =
        admin.run_linearizable_read(move |view| inventory::buckets(view.reader(), &after, INVENTORY_PAGE_BUCKETS_MAX));
    read_future.await
}

/// Lists the accounts whose data this cell has but does not serve.
pub(super) async fn list_copies(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<StoredCopy>, AdminError> {
    let after: Option<AccountId> = after.map(|after| parse_id(&after)).transpose()?;
    let default_quota = admin.reserved_capacity.default_quota;
    let read_future = admin.run_linearizable_read(move |view| {
        directory_recovery::unserved_accounts(view.reader(), &default_quota, after, INVENTORY_PAGE_ACCOUNTS_MAX)
    });
    read_future.await
}

pub(super) async fn list_tombstones(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<Tombstone>, AdminError> {
    let after = after.unwrap_or_default();
    admin
        .run_linearizable_read(move |view| {
            directory_recovery::tombstones(view.reader(), &after, INVENTORY_PAGE_BUCKETS_MAX)
        })
        .await
}

/// Returns the copy of the fleet's configuration that is stored in this cell.
pub(super) async fn get_fleet_configuration(admin: AdminState) -> Result<StoredConfiguration, AdminError> {
    admin.run_linearizable_read(|view| directory_recovery::stored_configuration(view.reader())).await
}

pub(super) async fn list_largest_accounts(admin: AdminState) -> Result<Vec<LargeAccount>, AdminError> {
    admin
        .run_linearizable_read(|view| {
            inventory::largest_accounts(view.reader(), bulkhead_cell_limits::moves::LARGEST_ACCOUNTS_MAX)
        })
        .await
}

/// Middleware that rejects calls from another fleet's control plane, which would change or delete accounts that it does
/// not own. A call without a fleet header comes from an operator or a load test.
pub(super) async fn reject_other_fleets(State(admin): State<AdminState>, request: Request, next: Next) -> Response {
    let caller_fleet =
        request.headers().get(headers::FLEET).map(|value| value.to_str().ok().and_then(|text| text.parse().ok()));
    let own_fleet = match admin.index.local_view().fleet_id() {
        Ok(own_fleet) => own_fleet,
        Err(error) => return AdminError::from(error).into_response(),
    };

    match (caller_fleet, own_fleet) {
        (Some(caller_fleet), Some(own_fleet)) if caller_fleet != Some(own_fleet) => {
            AdminError::from(Rejection::BelongsToOtherFleet { fleet: own_fleet }).into_response()
        }
        (Some(_) | None, _) => next.run(request).await,
    }
}
