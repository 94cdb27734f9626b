//! `/v1/accounts`. An account is created in three steps, and a crash may interrupt each.
//!
//! Reserve in the directory (`Creating`) → write account and key into the cell → activate (`Active`). [`super::controller`] undoes an interrupted
//! creation: nobody has received its secret.

pub mod deletions;
pub mod identities;
pub mod keys;
mod listing;
mod principals;
pub mod reservations;

use super::{
    endpoints,
    plan::{self, deliver, urls},
};
use crate::{
    cell_client::CellError,
    context::Context,
    directory::{
        command::{Command, Refusal},
        format, read, record,
        rules::account,
    },
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
        routes::Routes,
    },
    placement::{self, plan::Reserved},
    secrets,
};
use axum::{Json, extract::State};
use bulkhead_api::{Account, CreateAccount, CreatedAccount, Explained};
use bulkhead_model::{
    AccountId, AccountLimits,
    api::{
        cell::{NewKey, PutKey},
        control_plane::{AccountState, Quota},
    },
};
use bulkhead_replica::{Reader, StoreError};
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::CREATE, create)
        .add(endpoints::LIST, listing::list)
        .add(endpoints::PRINCIPAL_IDS, principals::ids)
        .add(endpoints::SHOW, show)
        .add(endpoints::URLS, list_urls)
        .add(endpoints::EXPLAIN, explain)
        .add(endpoints::SET_LIMITS, set_limits)
        .add(endpoints::SET_QUOTA, set_quota)
        .add(endpoints::SET_RESERVATION, reservations::set)
        .add(endpoints::SUSPEND, suspend)
        .add(endpoints::RESUME, resume)
        .add(endpoints::DELETE, delete)
        .add(endpoints::PURGE, deletions::purge)
        .add(endpoints::UNDELETE, deletions::undelete)
        .add(endpoints::CREATE_KEY, keys::create)
        .add(endpoints::FIND_KEY, keys::find)
        .add(endpoints::LIST_KEYS, keys::list)
        .add(endpoints::DELETE_KEY, keys::delete)
        .add(endpoints::DISABLE_KEY, keys::disable)
        .add(endpoints::ENABLE_KEY, keys::enable)
        .add(endpoints::ROTATE_KEY, keys::rotate)
        .add(endpoints::EXPLAIN_ACCESS, identities::explain_access)
        .add(endpoints::LIST_USERS, identities::list_users)
        .add(endpoints::CREATE_USER, identities::create_user)
        .add(endpoints::DELETE_USER, identities::delete_user)
        .add(endpoints::LIST_USER_KEYS, identities::list_keys)
        .add(endpoints::CREATE_USER_KEY, identities::create_key)
        .add(endpoints::DELETE_USER_KEY, identities::delete_key)
}

pub async fn create(
    State(cx): State<Context>,
    Body(wanted): Body<CreateAccount>,
) -> Result<(StatusCode, Json<CreatedAccount>), Failure> {
    account::check_name(&wanted.name)?;
    account::check_email(&wanted.email)?;
    wanted.limits.validate()?;
    wanted.quota.validate().map_err(Failure::invalid)?;
    wanted.reserve.validate(&wanted.quota).map_err(Failure::invalid)?;
    placement::plan::check(&wanted)?;
    cx.relies_on_directory().await?;
    let Reserved { account, key, cell, quota } = placement::plan::reserve(&cx, &wanted).await?;
    let secret = secrets::secret(&cx.env.rng);
    let first = NewKey { id: key.clone(), secret: PutKey { secret_access_key: secret.clone() } };
    let delivery = deliver::deliver(&cx.directory, &cx.cells, account, Some(first));
    let (delivered, endpoints) = tokio::join!(delivery, urls::of_account(&cx, account, &cell));
    if let Err(error) = delivered {
        return Err(give_up(&cx, account, error).await);
    }
    if let Err(error) = cx.directory.propose(Command::ActivateAccount { account, key: key.clone() }).await {
        let look = format!(
            "if `bulkhead account show {account}` reports the account as active, create a key with `bulkhead key create {account}`"
        );
        return Err(Failure::unknown(format!(
            "{error}; {look}; otherwise the account will be removed within two minutes"
        )));
    }
    tracing::info!(%account, %cell, "account created");
    let created = CreatedAccount {
        account_id: account,
        canonical_id: account.canonical_id(),
        display_name: wanted.name,
        email: wanted.email,
        cell,
        access_key_id: key,
        secret_access_key: secret,
        quota,
        endpoints,
    };
    Ok((StatusCode::CREATED, Json(created)))
}

/// Undoes a creation at once if the cell certainly did nothing. Leaves it to the controller if a write may still reach the cell.
async fn give_up(cx: &Context, account: AccountId, error: CellError) -> Failure {
    match &error {
        CellError::Unknown { .. } | CellError::Directory(_) => {
            let message = format!(
                "{error}; the incomplete account will be removed within two minutes, or when its cell is reachable \
                 again. Retry then, or use another email address"
            );
            return Failure::unknown(message);
        }
        CellError::Unreachable { .. }
        | CellError::Untrusted { .. }
        | CellError::Refused { .. }
        | CellError::Token(_) => {}
    }
    if let Err(error) = cx.directory.propose(Command::BeginDeleteAccount { account }).await {
        tracing::warn!(%account, %error, "the incomplete account will be removed in the background");
    }
    cx.wake.notify_waiters();
    // Not `unavailable`: a client would repeat that at another control-plane node, which would find the email address taken.
    Failure::failed(format!("{error}; the incomplete account is being removed, so try again later"))
}

pub async fn show(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<Account> {
    let view = cx.directory.view().await?;
    let record = read::account(&view, id)?.ok_or_else(|| plan::missing(&view, id))?;
    let account = shown(&view, id, record)?;
    Ok(Json(Account { endpoints: urls::of_account(&cx, id, &account.cell).await, ..account }))
}

async fn list_urls(cx: State<Context>, id: Id<AccountId>) -> Reply<Vec<String>> {
    Ok(Json(show(cx, id).await?.0.endpoints))
}

/// Replaces the limits of an account, whatever its cell can serve. They are recorded first; if the cell does not confirm now, the controller sends them later.
pub async fn set_limits(
    State(cx): State<Context>,
    Id(id): Id<AccountId>,
    Body(limits): Body<AccountLimits>,
) -> Reply<Account> {
    limits.validate()?;
    let command = if cx.directory.reads(format::V7).await {
        Command::CapRequests { account: id, limits }
    } else {
        // A control-plane node runs an older build. A noisy tenant must not have to wait for its upgrade.
        Command::SetLimits { account: id, limits }
    };
    change(cx, id, command).await
}

/// Replaces the quota of an account. Recorded first, like limits.
pub async fn set_quota(State(cx): State<Context>, Id(id): Id<AccountId>, Body(quota): Body<Quota>) -> Reply<Account> {
    quota.validate().map_err(Failure::invalid)?;
    change(cx, id, Command::CapStorage { account: id, quota }).await
}

pub async fn suspend(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<Account> {
    change(cx, id, Command::MoveAccount { account: id, to: AccountState::Suspended }).await
}

pub async fn resume(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<Account> {
    change(cx, id, Command::MoveAccount { account: id, to: AccountState::Active }).await
}

/// Records a change, sends it to the account's cell, and returns the changed account.
async fn change(cx: Context, id: AccountId, command: Command) -> Reply<Account> {
    // The cell would ignore a change that is based on an old version of the account.
    cx.relies_on_routing().await?;
    cx.directory.propose(command).await?;
    settle(&cx, id).await?;
    show(State(cx), Id(id)).await
}

/// Sends the recorded account to its cell now. When that fails, the error says that the controller will send it.
pub async fn settle(cx: &Context, account: AccountId) -> Result<(), Failure> {
    deliver::deliver(&cx.directory, &cx.cells, account, None).await.map_err(|error| {
        Failure::unknown(format!("{error}; the change is recorded and will be applied when the cell is reachable"))
    })
}

pub async fn explain(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<Explained> {
    let record = read::account(&cx.directory.view().await?, id)?.ok_or(Refusal::NoSuchAccount(id))?;
    let record::Account { cell, regions, apart, placed, .. } = record;
    Ok(Json(Explained { account_id: id, cell, regions, apart, placed }))
}

pub async fn delete(State(cx): State<Context>, Id(id): Id<AccountId>) -> Result<StatusCode, Failure> {
    cx.relies_on_directory().await?;
    super::plan::unsent::check_none_kept(&cx, id).await?;
    super::plan::queues::check_empty(&cx, id).await?;
    cx.directory.propose(Command::BeginDeleteAccount { account: id }).await?;
    match deliver::deliver(&cx.directory, &cx.cells, id, None).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error @ CellError::Refused { status: StatusCode::CONFLICT, .. }) => Err(error.into()),
        Err(error) => {
            Err(Failure::unknown(format!("{error}; the deletion is recorded and will be finished in the background")))
        }
    }
}

fn shown(view: &dyn Reader, id: AccountId, record: record::Account) -> Result<Account, StoreError> {
    let deletion = if record.state == AccountState::Deleted { super::read::deletion(view, id)? } else { None };
    Ok(Account {
        account_id: id,
        canonical_id: id.canonical_id(),
        display_name: record.display_name,
        email: record.email,
        cell: record.cell,
        epoch: record.epoch,
        state: record.state,
        created_at: record.created,
        limits: record.limits,
        limits_in_force: record.limits_in_cell == record.limits_version
            && record.settings_in_cell == record.settings_version,
        quota: record.quota,
        reserved: record.reserved.into(),
        regions: record.regions,
        apart: record.apart,
        buckets: record.buckets,
        restorable_until: deletion.map(|deletion| deletion.until),
        endpoints: Vec::new(),
    })
}
