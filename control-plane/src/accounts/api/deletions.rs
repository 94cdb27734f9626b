//! Deleting an account together with its data, and undeleting it.

use crate::{
    accounts::plan::{self, locks},
    context::Context,
    directory::{command::Command, read, rules::account},
    http::{
        error::{Failure, Reply},
        extract::{Id, Params},
    },
    operations::{self, api::Accepted},
};
use axum::extract::State;
use bulkhead_api::Account;
use bulkhead_model::{AccountId, api::control_plane::AccountState};
use serde::Deserialize;

const DAY_SECONDS: u64 = 24 * 60 * 60;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Purge {
    /// Deletes the data now, although the account could be undeleted for some days.
    #[serde(default)]
    now: bool,
}

/// Deletes an account with its data. If the configuration says so, the account can be undeleted for some days; the controller purges it afterwards.
///
/// Refused while object lock protects data of the account: a purge could not end, and the account's owner could not reach the data any more.
pub async fn purge(
    State(cx): State<Context>,
    Id(id): Id<AccountId>,
    Params(Purge { now }): Params<Purge>,
) -> Result<Accepted, Failure> {
    cx.relies_on_directory().await?;
    let view = cx.directory.view().await?;
    let record = read::account(&view, id)?.ok_or_else(|| plan::missing(&view, id))?;
    drop(view);
    let days = if now { 0 } else { cx.restore_days };
    let to = if days == 0 { AccountState::Purging } else { AccountState::Deleted };
    if account::may_become(record.state, to) {
        locks::check(&cx, &record.cell, id).await?;
    }
    if days == 0 {
        let done = cx.directory.propose(Command::MoveAccount { account: id, to }).await?;
        return operations::api::accepted(&cx, done).await;
    }
    let delete = Command::SoftDeleteAccount { account: id, keep_seconds: days * DAY_SECONDS };
    let done = cx.directory.propose(delete).await?;
    super::settle(&cx, id).await?;
    operations::api::accepted(&cx, done).await
}

/// Undeletes a deleted account as it was.
pub async fn undelete(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<Account> {
    let view = cx.directory.view().await?;
    let record = read::account(&view, id)?.ok_or_else(|| plan::missing(&view, id))?;
    plan::check_not_written_off(&view, id, &record.cell)?;
    drop(view);
    super::change(cx, id, Command::UndeleteAccount { account: id }).await
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
mod tests {
    use super::*;
    use crate::{accounts::controller::purge::Purger, testing::World};
    use bulkhead_model::{
        AccessKeyId,
        api::cell::{AccountPurge, PutSettings},
    };
    use http::{Method, StatusCode};
    use serde_json::{Value, json};
    use std::time::Duration;

    const DAY: Duration = Duration::from_secs(DAY_SECONDS);

    /// A world in which deleted accounts can be undeleted, and an account in it.
    async fn world() -> (World, AccountId) {
        let mut world = World::start().await;
        world.keep_deleted_for_a_week();
        let body = json!({ "name": "Ada", "email": "ada@example.com" });
        let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
        let account = created["account_id"].as_str().and_then(|id| id.parse().ok()).expect("an id");
        (world, account)
    }

    async fn post(world: &World, account: AccountId, what: &str) -> (StatusCode, Value) {
        world.call(Method::POST, &format!("/v1/accounts/{account}/{what}"), None).await
    }

    async fn state(world: &World, account: AccountId) -> Value {
        world.call(Method::GET, &format!("/v1/accounts/{account}"), None).await.1["state"].clone()
    }

    /// What the cell was told last.
    fn told(world: &World, account: AccountId) -> PutSettings {
        world.cell.lock().settings.get(&account).cloned().expect("it was told")
    }

    /// One pass of a control plane that has just started.
    async fn purge_pass(world: &World) {
        let directory = world.cx.directory.clone();
        let cells = world.cx.cells.clone();
        crate::context::rounds::run_once(&mut Purger::new(directory, cells, world.cx.env.clone()))
            .await
            .expect("readable");
    }

    #[tokio::test]
    async fn an_account_that_is_deleted_with_its_data_is_closed_and_comes_back_as_it_was() {
        let (world, account) = world().await;
        for (change, was) in [("resume", "active"), ("suspend", "suspended")] {
            post(&world, account, change).await;
            let (status, operation) = post(&world, account, "purge").await;
            assert_eq!((status, &operation["state"]), (StatusCode::ACCEPTED, &json!("succeeded")), "{operation}");
            assert!(told(&world, account).suspended, "its cell goes on to serve it");
            let (_, listed) = world.call(Method::GET, "/v1/accounts", None).await;
            let until = world.cx.env.clock.wall().plus(7 * DAY);
            assert_eq!((&listed[0]["state"], &listed[0]["restorable_until"]), (&json!("deleted"), &json!(until)));
            assert_eq!(post(&world, account, "purge").await.0, StatusCode::ACCEPTED, "it may be repeated");
            let (status, restored) = post(&world, account, "restore").await;
            assert_eq!((status, &restored["state"]), (StatusCode::OK, &json!(was)), "{restored}");
            assert_eq!(restored.get("restorable_until"), None);
            assert_eq!(told(&world, account).suspended, was == "suspended");
        }
        assert_eq!(post(&world, account, "restore").await.0, StatusCode::CONFLICT, "it is there");
    }

    #[tokio::test]
    async fn a_deleted_account_is_purged_after_its_days_and_its_cell_never_opens_it_meanwhile() {
        let (world, account) = world().await;
        post(&world, account, "purge").await;
        world.pass(7 * DAY - Duration::from_secs(1));
        purge_pass(&world).await;
        assert_eq!(state(&world, account).await, "deleted");
        world.pass(Duration::from_secs(1));
        // Somebody locked an object in the moment before the cell closed the account.
        world.cell.lock().locks.legal_holds = 1;
        purge_pass(&world).await;
        assert_eq!(state(&world, account).await, "deleted", "its owner could not remove the lock any more");
        world.cell.lock().locks.legal_holds = 0;
        purge_pass(&world).await;
        assert_eq!(state(&world, account).await, "purging");
        let PutSettings { suspended, purging, disabled_keys, .. } = told(&world, account);
        assert_eq!((suspended, purging, disabled_keys.len()), (false, true, 1));
        assert_eq!(post(&world, account, "restore").await.0, StatusCode::CONFLICT);
    }

    #[tokio::test]
    async fn a_cell_purges_its_accounts_itself_and_needs_no_key_for_that() {
        let (world, account) = world().await;
        let purge = |deleted, buckets, locked| Some(AccountPurge { deleted, buckets, locked, last_bucket: None });
        world.cell.lock().purge = purge(5, 1, 0);
        let (_, operation) = post(&world, account, "purge?now=true").await;
        for _ in 0..2 {
            // The cell closes the account first.
            purge_pass(&world).await;
            assert_eq!(state(&world, account).await, "purging");
        }
        world.cell.lock().purge = purge(6, 0, 0);
        purge_pass(&world).await;
        assert_eq!(state(&world, account).await, Value::Null, "it is gone");
        assert!(!world.cell.lock().keys.contains_key(&AccessKeyId::of_purge(account)));
        let path = format!("/v1/operations/{}", operation["id"]);
        let (_, ended) = world.call(Method::GET, &path, None).await;
        assert!(ended.to_string().contains("deleted 5 object versions; 1 bucket remaining"), "{ended}");
    }

    #[tokio::test]
    async fn a_purge_waits_for_retention_but_fails_at_a_legal_hold() {
        let (world, account) = world().await;
        world.cell.lock().purge = Some(AccountPurge { deleted: 5, buckets: 1, locked: 1, last_bucket: None });
        let (_, operation) = post(&world, account, "purge?now=true").await;
        for _ in 0..2 {
            purge_pass(&world).await;
            assert_eq!(state(&world, account).await, "purging");
        }
        world.cell.lock().locks.legal_holds = 1;
        purge_pass(&world).await;
        assert_eq!(state(&world, account).await, "suspended");
        let (_, ended) = world.call(Method::GET, &format!("/v1/operations/{}", operation["id"]), None).await;
        assert!(ended.to_string().contains("legal hold"), "{ended}");

        post(&world, account, "resume").await;
        let PutSettings { suspended, purging, disabled_keys, .. } = told(&world, account);
        assert_eq!((suspended, purging, disabled_keys.len()), (false, false, 0));
    }

    #[tokio::test]
    async fn an_operator_can_skip_the_days_and_an_older_cell_is_purged_as_before() {
        let (world, account) = world().await;
        world.cell.lock().is_old = true;
        post(&world, account, "purge").await;
        let (status, operation) = post(&world, account, "purge?now=true").await;
        assert_eq!((status, &operation["state"]), (StatusCode::ACCEPTED, &json!("running")), "{operation}");
        purge_pass(&world).await;
        let PutSettings { suspended, purging, disabled_keys, .. } = told(&world, account);
        assert_eq!((suspended, purging, disabled_keys.len()), (false, false, 1));
        assert_eq!(post(&world, account, "purge?soon=true").await.0, StatusCode::BAD_REQUEST);
    }
}
