//! Handlers that delete an account together with its data, and undelete it.

use crate::{
    accounts::plan::{self, object_locks},
    context::Context,
    directory::{command::Command, read, rules::account},
    http::{
        error::{ApiResult, HttpError},
        extract::{PathId, QueryParams},
    },
    operations::{self, api::AcceptedResponse},
};
use axum::extract::State;
use bulkhead_api::Account;
use bulkhead_model::{AccountId, api::control_plane::AccountState};
use serde::Deserialize;

const DAY_SECONDS: u64 = 24 * 60 * 60;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PurgeQuery {
    /// Deletes the data immediately, skipping the period in which the account could be undeleted.
    #[serde(default)]
    #[serde(rename = "now")]
    immediate: bool,
}

/// Deletes an account with its data. If `cx.undelete_window_days` is above 0, the account can be undeleted for that
/// many days, after which the purge controller deletes the data.
///
/// The request is rejected while object lock protects any of the account's data, because the purge could not finish and
/// the owner would lose access to the data.
pub async fn purge(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    QueryParams(PurgeQuery { immediate }): QueryParams<PurgeQuery>,
) -> Result<AcceptedResponse, HttpError> {
    cx.require_directory_not_on_hold().await?;
    let view = cx.directory.linearizable_view().await?;
    let record = read::account(&view, id)?.ok_or_else(|| plan::not_found_error(&view, id))?;
    drop(view);

    let undelete_window_days = if immediate { 0 } else { cx.undelete_window_days };
    let new_state = if undelete_window_days == 0 { AccountState::Purging } else { AccountState::Deleted };
    if account::is_valid_transition(record.state, new_state) {
        object_locks::check_no_object_locks(&cx, &record.cell, id).await?;
    }

    if undelete_window_days == 0 {
        let outcome = cx.directory.propose(Command::SetAccountState { account: id, to: new_state }).await?;
        return operations::api::accepted_response(&cx, outcome).await;
    }

    let command =
        Command::SoftDeleteAccount { account: id, undelete_window_seconds: undelete_window_days * DAY_SECONDS };
    let outcome = cx.directory.propose(command).await?;
    super::send_account_to_cell(&cx, id).await?;
    operations::api::accepted_response(&cx, outcome).await
}

/// Returns a deleted account to its previous state.
pub async fn undelete(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<Account> {
    let view = cx.directory.linearizable_view().await?;
    let record = read::account(&view, id)?.ok_or_else(|| plan::not_found_error(&view, id))?;
    plan::check_not_written_off(&view, id, &record.cell)?;
    drop(view);
    super::apply_change(cx, id, Command::UndeleteAccount { account: id }).await
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
mod tests {
    use super::*;
    use crate::{
        accounts::controller::purge::Purger,
        testing::{ControlPlaneFixture, cell::ReceivedSettings},
    };
    use bulkhead_model::api::cell::AccountPurgeStatus;
    use http::{Method, StatusCode};
    use serde_json::{Value, json};
    use std::time::Duration;

    const DAY: Duration = Duration::from_secs(DAY_SECONDS);

    /// Starts a test control plane in which deleted accounts can be undeleted for a week, and creates an account in it.
    async fn fixture_with_account() -> (ControlPlaneFixture, AccountId) {
        let mut fixture = ControlPlaneFixture::start().await;
        fixture.allow_undelete_for_a_week();
        let account = fixture.create_account("ada").await;
        (fixture, account)
    }

    async fn post_account_action(
        fixture: &ControlPlaneFixture,
        account: AccountId,
        action: &str,
    ) -> (StatusCode, Value) {
        fixture.call_api(Method::POST, &format!("/v1/accounts/{account}/{action}"), None).await
    }

    async fn account_state(fixture: &ControlPlaneFixture, account: AccountId) -> Value {
        fixture.call_api(Method::GET, &format!("/v1/accounts/{account}"), None).await.1["state"].clone()
    }

    /// Returns the settings that were last sent to the cell.
    fn last_sent_settings(fixture: &ControlPlaneFixture, account: AccountId) -> ReceivedSettings {
        fixture.fake_cell.lock().settings.get(&account).cloned().expect("the cell received the settings")
    }

    /// Runs one pass of a newly created purge controller, as after a restart of the control plane.
    async fn run_purge_controller(fixture: &ControlPlaneFixture) {
        let directory = fixture.cx.directory.clone();
        let cell_admin = fixture.cx.cell_admin.clone();
        crate::context::per_cell_controller::run_once(&mut Purger::new(directory, cell_admin, fixture.cx.env.clone()))
            .await
            .expect("readable");
    }

    #[tokio::test]
    async fn soft_deleted_account_is_suspended_and_undelete_restores_state() {
        let (fixture, account) = fixture_with_account().await;
        for (action, previous_state) in [("resume", "active"), ("suspend", "suspended")] {
            post_account_action(&fixture, account, action).await;
            let (status, operation) = post_account_action(&fixture, account, "purge").await;
            assert_eq!((status, &operation["state"]), (StatusCode::ACCEPTED, &json!("succeeded")), "{operation}");
            assert!(last_sent_settings(&fixture, account).suspended, "the cell must suspend a deleted account");

            let (_, accounts) = fixture.call_api(Method::GET, "/v1/accounts", None).await;
            let undelete_deadline = fixture.cx.env.clock.wall_time().plus(7 * DAY);
            assert_eq!(
                (&accounts[0]["state"], &accounts[0]["restorable_until"]),
                (&json!("deleted"), &json!(undelete_deadline))
            );

            assert_eq!(
                post_account_action(&fixture, account, "purge").await.0,
                StatusCode::ACCEPTED,
                "the deletion must be idempotent"
            );
            let (status, undeleted_account) = post_account_action(&fixture, account, "restore").await;
            assert_eq!(
                (status, &undeleted_account["state"]),
                (StatusCode::OK, &json!(previous_state)),
                "{undeleted_account}"
            );
            assert_eq!(undeleted_account.get("restorable_until"), None);
            assert_eq!(last_sent_settings(&fixture, account).suspended, previous_state == "suspended");
        }

        assert_eq!(
            post_account_action(&fixture, account, "restore").await.0,
            StatusCode::CONFLICT,
            "an account that is not deleted cannot be undeleted"
        );
    }

    #[tokio::test]
    async fn deleted_account_is_purged_after_undelete_window_if_it_has_no_locks() {
        let (fixture, account) = fixture_with_account().await;
        post_account_action(&fixture, account, "purge").await;
        fixture.advance_clock(7 * DAY - Duration::from_secs(1));
        run_purge_controller(&fixture).await;
        assert_eq!(account_state(&fixture, account).await, "deleted");
        fixture.advance_clock(Duration::from_secs(1));

        // Simulate an object that was locked just before the cell suspended the account.
        fixture.fake_cell.lock().locks.legal_holds = 1;
        run_purge_controller(&fixture).await;
        assert_eq!(
            account_state(&fixture, account).await,
            "deleted",
            "the purge must not start, because the owner could then not remove the legal hold"
        );

        fixture.fake_cell.lock().locks.legal_holds = 0;
        run_purge_controller(&fixture).await;
        assert_eq!(account_state(&fixture, account).await, "purging");

        let ReceivedSettings { suspended, purging, disabled_keys, .. } = last_sent_settings(&fixture, account);
        assert_eq!((suspended, purging, disabled_keys.len()), (false, true, 1));
        assert_eq!(post_account_action(&fixture, account, "restore").await.0, StatusCode::CONFLICT);
    }

    #[tokio::test]
    async fn purge_records_the_progress_of_the_cell() {
        let (fixture, account) = fixture_with_account().await;
        let purge_progress = |deleted, buckets, locked| {
            Some(AccountPurgeStatus {
                deleted_versions: deleted,
                remaining_buckets: buckets,
                locked_versions: locked,
                last_bucket: None,
            })
        };
        fixture.fake_cell.lock().purge_status = purge_progress(5, 1, 0);

        let (_, operation) = post_account_action(&fixture, account, "purge?now=true").await;
        for _ in 0..2 {
            // The first pass only sends the suspension to the cell. The second pass starts the purge.
            run_purge_controller(&fixture).await;
            assert_eq!(account_state(&fixture, account).await, "purging");
        }

        fixture.fake_cell.lock().purge_status = purge_progress(6, 0, 0);
        run_purge_controller(&fixture).await;
        assert_eq!(account_state(&fixture, account).await, Value::Null, "the account must be deleted");

        let path = format!("/v1/operations/{}", operation["id"]);
        let (_, operation_details) = fixture.call_api(Method::GET, &path, None).await;
        assert!(
            operation_details.to_string().contains("deleted 5 object versions; 1 bucket remaining"),
            "{operation_details}"
        );
    }

    #[tokio::test]
    async fn purge_waits_for_retention_but_fails_on_legal_hold() {
        let (fixture, account) = fixture_with_account().await;
        fixture.fake_cell.lock().purge_status = Some(AccountPurgeStatus {
            deleted_versions: 5,
            remaining_buckets: 1,
            locked_versions: 1,
            last_bucket: None,
        });
        let (_, operation) = post_account_action(&fixture, account, "purge?now=true").await;
        for _ in 0..2 {
            run_purge_controller(&fixture).await;
            assert_eq!(account_state(&fixture, account).await, "purging");
        }

        fixture.fake_cell.lock().locks.legal_holds = 1;
        run_purge_controller(&fixture).await;
        assert_eq!(account_state(&fixture, account).await, "suspended");

        let (_, operation_details) =
            fixture.call_api(Method::GET, &format!("/v1/operations/{}", operation["id"]), None).await;
        assert!(operation_details.to_string().contains("legal hold"), "{operation_details}");

        post_account_action(&fixture, account, "resume").await;
        let ReceivedSettings { suspended, purging, disabled_keys, .. } = last_sent_settings(&fixture, account);
        assert_eq!((suspended, purging, disabled_keys.len()), (false, false, 0));
    }

    #[tokio::test]
    async fn immediate_purge_skips_undelete_window() {
        let (fixture, account) = fixture_with_account().await;
        post_account_action(&fixture, account, "purge").await;

        let (status, operation) = post_account_action(&fixture, account, "purge?now=true").await;
        assert_eq!((status, &operation["state"]), (StatusCode::ACCEPTED, &json!("running")), "{operation}");
        run_purge_controller(&fixture).await;

        let ReceivedSettings { suspended, purging, disabled_keys, .. } = last_sent_settings(&fixture, account);
        assert_eq!((suspended, purging, disabled_keys.len()), (false, true, 1));
        assert_eq!(post_account_action(&fixture, account, "purge?soon=true").await.0, StatusCode::BAD_REQUEST);
    }
}
