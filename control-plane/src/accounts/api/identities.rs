//! `/v1/accounts/{account}/users` and `/access`: an account's users and their permissions.
//!
//! Users and policies are stored in the account's cell. The cell applies the rules of the IAM API, and this module
//! forwards its errors.

use crate::{
    accounts::plan::restrictions,
    cell_client::CellError,
    context::Context,
    directory::{
        caller,
        command::{Command, Rejection},
        read,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, JsonBody},
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{CreateUser, CreateUserKey};
use bulkhead_model::{
    AccountId, CellId,
    api::{
        cell::{
            AccessExplanation, CreatedUserKey, EXPLAIN_ACCESS, ExplainAccess, USERS, User, UserChange,
            UserChangeResult, UserKey,
        },
        error::UNKNOWN_ERROR_CODE,
    },
};
use http::StatusCode;

pub async fn explain_access(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<ExplainAccess>,
) -> ApiResult<AccessExplanation> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin.call(&cell, EXPLAIN_ACCESS.with_ids(&account), &request).await.map(Json).map_err(cell_error_to_http)
}

pub async fn list_users(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<Vec<User>> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin.get(&cell, USERS.with_ids(&account)).await.map(Json).map_err(cell_error_to_http)
}

pub async fn create_user(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(CreateUser { name }): JsonBody<CreateUser>,
) -> Result<(StatusCode, Json<User>), HttpError> {
    match apply_user_change(&cx, &account, UserChange::CreateUser { user: name }).await? {
        UserChangeResult::User(user) => Ok((StatusCode::CREATED, Json(user))),
        UserChangeResult::Key(_) | UserChangeResult::Deleted => Err(unexpected_response()),
    }
}

pub async fn delete_user(
    State(cx): State<Context>,
    Path((account, user)): Path<(String, String)>,
) -> Result<StatusCode, HttpError> {
    apply_user_change(&cx, &account, UserChange::DeleteUser { user }).await.map(|_| StatusCode::NO_CONTENT)
}

pub async fn list_keys(
    state: State<Context>,
    Path((account, name)): Path<(String, String)>,
) -> ApiResult<Vec<UserKey>> {
    let Json(users) = list_users(state, Path(account.clone())).await?;
    let user = users.into_iter().find(|user| user.name.eq_ignore_ascii_case(&name));
    let not_found = || {
        HttpError::not_found(format!(
            "account {account} has no user {name}; list its users with `bulkhead user list {account}`"
        ))
    };
    Ok(Json(user.ok_or_else(not_found)?.keys))
}

pub async fn create_key(
    State(cx): State<Context>,
    Path((account, user)): Path<(String, String)>,
    JsonBody(CreateUserKey { valid_seconds }): JsonBody<CreateUserKey>,
) -> Result<(StatusCode, Json<CreatedUserKey>), HttpError> {
    match apply_user_change(&cx, &account, UserChange::CreateKey { user, valid_seconds }).await? {
        UserChangeResult::Key(key) => Ok((StatusCode::CREATED, Json(key))),
        UserChangeResult::User(_) | UserChangeResult::Deleted => Err(unexpected_response()),
    }
}

pub async fn delete_key(
    State(cx): State<Context>,
    Path((account, user, key)): Path<(String, String, String)>,
) -> Result<StatusCode, HttpError> {
    apply_user_change(&cx, &account, UserChange::DeleteKey { user, key }).await.map(|_| StatusCode::NO_CONTENT)
}

/// Sends a change of an account's users to its cell, and records the change in the audit log.
async fn apply_user_change(cx: &Context, account: &str, change: UserChange) -> Result<UserChangeResult, HttpError> {
    let (account, cell) = resolve_account_cell(cx, account).await?;
    let result = cx.cell_admin.change_users(&cell, account, change.clone()).await.map_err(cell_error_to_http)?;
    tracing::info!(%account, who = caller::current_name(), ?change, "users changed");

    let (action, user) = match change {
        UserChange::CreateUser { user } => ("CreateUser", user),
        UserChange::DeleteUser { user } => ("DeleteUser", user),
        UserChange::CreateKey { user, .. } => ("CreateUserKey", user),
        UserChange::DeleteKey { user, .. } => ("DeleteUserKey", user),
    };

    let mut target = format!("user {user} of account {account}");
    // Include the key's id. If the control plane's database is later recovered from an older state, and the caller's
    // token turns out to have been revoked, the recovery uses this audit entry to disable the key.
    if let UserChangeResult::Key(key) = &result {
        target = format!("key {} of {target}", key.access_key_id);
    }
    record_audit_entry(cx, action, target).await;

    if matches!(result, UserChangeResult::Deleted) {
        restrictions::synchronize(&cx.directory, &cx.cell_admin, account, &cell).await.map_err(|error| {
            HttpError::execution_failed(format!(
                "the deletion is in effect, but only cell {cell} has recorded it so far: {error}; repeat it if the \
                 account has to fail over"
            ))
        })?;
    }

    Ok(result)
}

/// Adds an audit log entry for a change that a cell has made. A failure is only logged, because returning an error
/// could discard the only copy of a new secret access key.
pub async fn record_audit_entry(cx: &Context, action: &str, target: String) {
    if let Err(error) =
        cx.directory.propose(Command::RecordAuditEntry { action: action.into(), target: target.clone() }).await
    {
        tracing::error!(what = action, target, %error, "this change may be missing from the audit log");
    }
}

fn unexpected_response() -> HttpError {
    HttpError::execution_failed(
        "the cell sent an unexpected response; check whether the change was applied before you retry",
    )
}

/// Returns the parsed account id and the account's cell.
pub async fn resolve_account_cell(cx: &Context, account: &str) -> Result<(AccountId, CellId), HttpError> {
    let account: AccountId = extract::parse_id(account)?;
    let record = read::account(&cx.directory.linearizable_view().await?, account)?;
    Ok((account, record.ok_or(Rejection::NoSuchAccount(account))?.cell))
}

/// Converts a cell error to an HTTP error. A rejection keeps the cell's message, because it concerns the caller's
/// request.
pub fn cell_error_to_http(error: CellError) -> HttpError {
    match error {
        // A node of an earlier release that lacks the route responds without an error code.
        CellError::Rejected { cell, status: StatusCode::NOT_FOUND, code, .. } if code == UNKNOWN_ERROR_CODE => {
            HttpError::conflict(format!(
                "cell {cell} runs a build that does not support this request; upgrade the cell first"
            ))
        }
        CellError::Rejected { status: StatusCode::NOT_FOUND, reason, .. } => HttpError::not_found(reason),
        CellError::Rejected { status: StatusCode::BAD_REQUEST, reason, .. } => HttpError::bad_request(reason),
        CellError::Rejected { status: StatusCode::CONFLICT, reason, .. } => HttpError::conflict(reason),
        CellError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, reason, .. } => {
            HttpError::unprocessable(reason)
        }
        other => other.into(),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
mod tests {
    use super::*;
    use crate::testing::{ADMIN_TOKEN, ControlPlaneFixture, assert_message_contains};
    use bulkhead_model::{
        AccessKeyId, Timestamp,
        api::{
            cell::{AccessReason, Requester},
            error::ApiError,
        },
    };
    use http::Method;
    use serde_json::json;

    #[tokio::test]
    async fn user_changes_reach_the_cell_and_secret_is_returned_only_once() {
        let fixture = ControlPlaneFixture::start().await;
        let users_path = format!("/v1/accounts/{}/users", fixture.create_account("ada").await);
        let user = User {
            name: "a@b".into(),
            arn: "arn".into(),
            created_at: Timestamp(1),
            groups: Vec::new(),
            keys: vec![UserKey {
                access_key_id: user_key_id(),
                created_at: Timestamp(1),
                disabled: false,
                expires_at: None,
                last_used_at: None,
                has_policy: false,
                name: None,
            }],
        };

        let created_key = CreatedUserKey {
            user: "a@b".into(),
            access_key_id: user_key_id(),
            secret_access_key: "s3cret".into(),
            expires_at: None,
        };

        let create_key = UserChange::CreateKey { user: "a@b".into(), valid_seconds: Some(60) };
        let keys_path = format!("{users_path}/a%40b/keys");
        let key_path = format!("{users_path}/a%40b/keys/{}", user_key_id());
        let user_path = format!("{users_path}/a%40b");
        let name = || "a@b".to_owned();
        for (method, path, response, status, change) in [
            (
                Method::POST,
                &users_path,
                UserChangeResult::User(user.clone()),
                201,
                UserChange::CreateUser { user: name() },
            ),
            (Method::POST, &keys_path, UserChangeResult::Key(created_key), 201, create_key),
            (
                Method::DELETE,
                &key_path,
                UserChangeResult::Deleted,
                204,
                UserChange::DeleteKey { user: name(), key: user_key_id().to_string() },
            ),
            (Method::DELETE, &user_path, UserChangeResult::Deleted, 204, UserChange::DeleteUser { user: name() }),
        ] {
            fixture.fake_cell.lock().change_users_response = Some(response);
            let headers = [("idempotency-key", path.as_str())];
            let send = async || {
                let body = match path {
                    path if *path == users_path => Some(json!({ "name": "a@b" })),
                    path if *path == keys_path => Some(json!({ "valid_seconds": 60 })),
                    _ => None,
                };
                fixture.call_api_with_headers(ADMIN_TOKEN, &headers, method.clone(), path, body).await
            };

            let (actual_status, body) = send().await;
            assert_eq!(actual_status.as_u16(), status, "{path}: {body}");
            let last_request =
                fixture.fake_cell.lock().change_users_requests.pop().expect("the cell received the request");
            assert_eq!(last_request.change, change);
            if *path == keys_path {
                assert_eq!(body["secret_access_key"], "s3cret");
                assert_eq!(send().await.1["secret_access_key"], "", "a retry must not return the secret");
            }
        }

        fixture.fake_cell.lock().users = vec![user.clone()];
        let (_, listing) = fixture.call_api(Method::GET, &users_path, None).await;
        assert_eq!(serde_json::from_value::<Vec<User>>(listing).ok(), Some(vec![user.clone()]));

        let (_, listing) = fixture.call_api(Method::GET, &keys_path, None).await;
        assert_eq!(serde_json::from_value::<Vec<UserKey>>(listing).ok(), Some(user.keys));
        assert_eq!(
            fixture.call_api(Method::GET, &format!("{users_path}/eve/keys"), None).await.0,
            StatusCode::NOT_FOUND
        );
    }

    fn user_key_id() -> AccessKeyId {
        "BUAAAAAAAAAAAAAAAAAA".parse().expect("twenty characters")
    }

    #[tokio::test]
    async fn explain_access_reaches_the_cell_and_forwards_its_errors() {
        let fixture = ControlPlaneFixture::start().await;
        let path = format!("/v1/accounts/{}/access", fixture.create_account("ada").await);
        let request = ExplainAccess {
            requester: Requester::User("bob".into()),
            action: "s3:GetObject".into(),
            resource: Some("b/k".into()),
            condition_values: [("aws:SourceIp".to_owned(), vec!["192.0.2.1".to_owned()])].into(),
        };

        let create_token_body = Some(json!({ "name": "viewer", "role": "read-only" }));
        let (_, response) = fixture.call_api(Method::POST, "/v1/tokens", create_token_body).await;
        let token = response["token"].as_str().expect("a token");
        let send = async || {
            let body = serde_json::to_value(&request).expect("plain values");
            fixture.call_api_as(Some(token), Method::POST, &path, Some(body)).await
        };

        let explanation = AccessExplanation {
            allowed: true,
            decided_by: AccessReason::RootUser,
            blocked_by: Vec::new(),
            missing_condition_keys: Vec::new(),
        };

        fixture.fake_cell.lock().explain_access_response = Some(Ok(explanation.clone()));
        let (status, body) = send().await;
        assert_eq!((status, serde_json::from_value(body).ok()), (StatusCode::OK, Some(explanation)));
        assert_eq!(fixture.fake_cell.lock().explain_access_requests, std::slice::from_ref(&request));
        for (rejection, expected_status, expected_message) in [
            (Some((StatusCode::NOT_FOUND, "no user bob")), StatusCode::NOT_FOUND, "no user bob"),
            (Some((StatusCode::BAD_REQUEST, "no such key")), StatusCode::BAD_REQUEST, "no such key"),
            (None, StatusCode::CONFLICT, "upgrade the cell"),
        ] {
            fixture.fake_cell.lock().explain_access_response =
                rejection.map(|(status, reason)| Err((status, ApiError::new("refused", reason))));
            let (status, body) = send().await;
            assert_eq!(status, expected_status, "{body}");
            assert_message_contains(&body, expected_message);
        }

        let request = serde_json::to_value(&request).expect("plain values");
        let (status, body) = fixture.call_api(Method::POST, "/v1/accounts/999999999999/access", Some(request)).await;
        assert_eq!(status, StatusCode::NOT_FOUND, "{body}");
    }
}
