//! `/v1/accounts/{account}/users` and `/access`: an account's users and their permissions.
//!
//! Users and policies are stored in the account's cell. The cell applies the rules of the IAM API, and this module forwards its errors.

use crate::{
    accounts::plan::restrictions,
    cell_client::CellError,
    context::Context,
    directory::{
        caller,
        command::{Command, Refusal},
        format, read,
    },
    http::{
        error::{Failure, Reply},
        extract::{self, Body},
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
        cell::{AccessExplained, CreatedUserKey, ExplainAccess, User, UserChange, UserKey, UsersChanged},
        error::UNKNOWN,
    },
};
use http::StatusCode;

pub async fn explain_access(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(question): Body<ExplainAccess>,
) -> Reply<AccessExplained> {
    let (account, cell) = home(&cx, &account).await?;
    cx.cells.explain_access(&cell, account, &question).await.map(Json).map_err(refused)
}

pub async fn list_users(State(cx): State<Context>, Path(account): Path<String>) -> Reply<Vec<User>> {
    let (account, cell) = home(&cx, &account).await?;
    cx.cells.users(&cell, account).await.map(Json).map_err(refused)
}

pub async fn create_user(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(CreateUser { name }): Body<CreateUser>,
) -> Result<(StatusCode, Json<User>), Failure> {
    match change(&cx, &account, UserChange::CreateUser { user: name }).await? {
        UsersChanged::User(user) => Ok((StatusCode::CREATED, Json(user))),
        UsersChanged::Key(_) | UsersChanged::Deleted => Err(unexpected()),
    }
}

pub async fn delete_user(
    State(cx): State<Context>,
    Path((account, user)): Path<(String, String)>,
) -> Result<StatusCode, Failure> {
    change(&cx, &account, UserChange::DeleteUser { user }).await.map(|_| StatusCode::NO_CONTENT)
}

pub async fn list_keys(state: State<Context>, Path((account, name)): Path<(String, String)>) -> Reply<Vec<UserKey>> {
    let Json(users) = list_users(state, Path(account.clone())).await?;
    let user = users.into_iter().find(|user| user.name.eq_ignore_ascii_case(&name));
    let missing = || {
        Failure::not_found(format!(
            "account {account} has no user {name}; list its users with `bulkhead user list {account}`"
        ))
    };
    Ok(Json(user.ok_or_else(missing)?.keys))
}

pub async fn create_key(
    State(cx): State<Context>,
    Path((account, user)): Path<(String, String)>,
    Body(CreateUserKey { valid_seconds }): Body<CreateUserKey>,
) -> Result<(StatusCode, Json<CreatedUserKey>), Failure> {
    match change(&cx, &account, UserChange::CreateKey { user, valid_seconds }).await? {
        UsersChanged::Key(key) => Ok((StatusCode::CREATED, Json(key))),
        UsersChanged::User(_) | UsersChanged::Deleted => Err(unexpected()),
    }
}

pub async fn delete_key(
    State(cx): State<Context>,
    Path((account, user, key)): Path<(String, String, String)>,
) -> Result<StatusCode, Failure> {
    change(&cx, &account, UserChange::DeleteKey { user, key }).await.map(|_| StatusCode::NO_CONTENT)
}

/// Has the cell change the users of an account, and notes that in the audit log.
async fn change(cx: &Context, account: &str, change: UserChange) -> Result<UsersChanged, Failure> {
    let (account, cell) = home(cx, account).await?;
    let changed = cx.cells.change_users(&cell, account, change.clone()).await.map_err(refused)?;
    tracing::info!(%account, who = caller::name(), ?change, "users changed");
    let (what, user) = match change {
        UserChange::CreateUser { user } => ("CreateUser", user),
        UserChange::DeleteUser { user } => ("DeleteUser", user),
        UserChange::CreateKey { user, .. } => ("CreateUserKey", user),
        UserChange::DeleteKey { user, .. } => ("DeleteUserKey", user),
    };
    let mut target = format!("user {user} of account {account}");
    // A recovery disables the key if the caller's token turns out to have been revoked.
    if let UsersChanged::Key(key) = &changed {
        target = format!("key {} of {target}", key.access_key_id);
    }
    audit(cx, what, target).await;

    if matches!(changed, UsersChanged::Deleted) {
        restrictions::synchronize(&cx.directory, &cx.cells, account, &cell).await.map_err(|error| {
            Failure::failed(format!(
                "the deletion is in effect, but only cell {cell} has recorded it so far: {error}; repeat it if the \
                 account has to fail over"
            ))
        })?;
    }
    Ok(changed)
}

/// Notes a change that a cell has made. A failure is only logged: the answer may have the only copy of a secret.
pub async fn audit(cx: &Context, what: &str, target: String) {
    if cx.directory.replica().version() >= format::V8
        && let Err(error) =
            cx.directory.propose(Command::NoteChange { what: what.into(), target: target.clone() }).await
    {
        tracing::error!(what, target, %error, "this change may be missing from the audit log");
    }
}

fn unexpected() -> Failure {
    Failure::failed("the cell sent an unexpected response; check whether the change was applied before you retry")
}

/// The account with this id, and its cell.
pub async fn home(cx: &Context, account: &str) -> Result<(AccountId, CellId), Failure> {
    let account: AccountId = extract::id(account)?;
    let record = read::account(&cx.directory.view().await?, account)?;
    Ok((account, record.ok_or(Refusal::NoSuchAccount(account))?.cell))
}

/// A refusal of the cell in its own words: it is about what the caller asked for.
pub fn refused(error: CellError) -> Failure {
    match error {
        // A node that does not know the call answers without a code.
        CellError::Refused { cell, status: StatusCode::NOT_FOUND, code, .. } if code == UNKNOWN => Failure::conflict(
            format!("cell {cell} runs a build that does not support this request; upgrade the cell first"),
        ),
        CellError::Refused { status: StatusCode::NOT_FOUND, why, .. } => Failure::not_found(why),
        CellError::Refused { status: StatusCode::BAD_REQUEST, why, .. } => Failure::invalid(why),
        CellError::Refused { status: StatusCode::CONFLICT, why, .. } => Failure::conflict(why),
        CellError::Refused { status: StatusCode::UNPROCESSABLE_ENTITY, why, .. } => Failure::refused(why),
        other => other.into(),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
mod tests {
    use super::*;
    use crate::testing::{ADMIN, World};
    use bulkhead_model::{
        AccessKeyId, Timestamp,
        api::{
            cell::{AccessReason, Requester},
            error::ApiError,
        },
    };
    use http::Method;
    use serde_json::json;

    async fn account(world: &World) -> String {
        let body = json!({ "name": "Ada", "email": "ada@example.com" });
        let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
        format!("/v1/accounts/{}", created["account_id"].as_str().expect("an id"))
    }

    #[tokio::test]
    async fn users_are_changed_in_the_cell_and_a_secret_is_in_one_answer_only() {
        let world = World::start().await;
        let users = format!("{}/users", account(&world).await);
        let ada = User {
            name: "a@b".into(),
            arn: "arn".into(),
            created_at: Timestamp(1),
            groups: Vec::new(),
            keys: vec![UserKey {
                access_key_id: key(),
                created_at: Timestamp(1),
                disabled: false,
                expires_at: None,
                last_used_at: None,
            }],
        };
        let made = CreatedUserKey {
            user: "a@b".into(),
            access_key_id: key(),
            secret_access_key: "s3cret".into(),
            expires_at: None,
        };
        let create_key = UserChange::CreateKey { user: "a@b".into(), valid_seconds: Some(60) };
        let (keys, one) = (format!("{users}/a%40b/keys"), format!("{users}/a%40b/keys/{}", key()));
        let user = format!("{users}/a%40b");
        let name = || "a@b".to_owned();
        for (method, path, answer, status, change) in [
            (Method::POST, &users, UsersChanged::User(ada.clone()), 201, UserChange::CreateUser { user: name() }),
            (Method::POST, &keys, UsersChanged::Key(made), 201, create_key),
            (
                Method::DELETE,
                &one,
                UsersChanged::Deleted,
                204,
                UserChange::DeleteKey { user: name(), key: key().to_string() },
            ),
            (Method::DELETE, &user, UsersChanged::Deleted, 204, UserChange::DeleteUser { user: name() }),
        ] {
            world.cell.lock().users_changed = Some(answer);
            let headers = [("idempotency-key", path.as_str())];
            let ask = async || {
                let body = match path {
                    path if *path == users => Some(json!({ "name": "a@b" })),
                    path if *path == keys => Some(json!({ "valid_seconds": 60 })),
                    _ => None,
                };
                world.call_with(ADMIN, &headers, method.clone(), path, body).await
            };
            let (found, body) = ask().await;
            assert_eq!(found.as_u16(), status, "{path}: {body}");
            let last = world.cell.lock().changed_users.pop().expect("the cell was asked");
            assert_eq!(last.change, change);
            if *path == keys {
                assert_eq!(body["secret_access_key"], "s3cret");
                assert_eq!(ask().await.1["secret_access_key"], "", "a repetition has no secret");
            }
        }
        world.cell.lock().users = vec![ada.clone()];
        let (_, listed) = world.call(Method::GET, &users, None).await;
        assert_eq!(serde_json::from_value::<Vec<User>>(listed).ok(), Some(vec![ada.clone()]));
        let (_, listed) = world.call(Method::GET, &keys, None).await;
        assert_eq!(serde_json::from_value::<Vec<UserKey>>(listed).ok(), Some(ada.keys));
        assert_eq!(world.call(Method::GET, &format!("{users}/eve/keys"), None).await.0, StatusCode::NOT_FOUND);
    }

    fn key() -> AccessKeyId {
        "BUAAAAAAAAAAAAAAAAAA".parse().expect("twenty characters")
    }

    #[tokio::test]
    async fn a_question_about_access_reaches_the_cell_and_its_refusals_come_back_in_its_words() {
        let world = World::start().await;
        let path = format!("{}/access", account(&world).await);
        let question = ExplainAccess {
            requester: Requester::User("bob".into()),
            action: "s3:GetObject".into(),
            resource: Some("b/k".into()),
            with: [("aws:SourceIp".to_owned(), vec!["192.0.2.1".to_owned()])].into(),
        };
        let token = Some(json!({ "name": "viewer", "role": "read-only" }));
        let (_, created) = world.call(Method::POST, "/v1/tokens", token).await;
        let token = created["token"].as_str().expect("a token");
        let ask = async || {
            let body = serde_json::to_value(&question).expect("plain values");
            world.call_as(Some(token), Method::POST, &path, Some(body)).await
        };
        let explained = AccessExplained {
            allowed: true,
            decided_by: AccessReason::RootUser,
            blocked_by: Vec::new(),
            not_given: Vec::new(),
        };
        world.cell.lock().access = Some(Ok(explained.clone()));
        let (status, body) = ask().await;
        assert_eq!((status, serde_json::from_value(body).ok()), (StatusCode::OK, Some(explained)));
        assert_eq!(world.cell.lock().asked, std::slice::from_ref(&question));
        for (refusal, expected, says) in [
            (Some((StatusCode::NOT_FOUND, "no user bob")), StatusCode::NOT_FOUND, "no user bob"),
            (Some((StatusCode::BAD_REQUEST, "no such key")), StatusCode::BAD_REQUEST, "no such key"),
            (None, StatusCode::CONFLICT, "upgrade the cell"),
        ] {
            world.cell.lock().access = refusal.map(|(status, why)| Err((status, ApiError::new("refused", why))));
            let (status, body) = ask().await;
            assert_eq!(status, expected, "{body}");
            assert!(body["message"].as_str().is_some_and(|why| why.contains(says)), "{body}");
        }
        let question = serde_json::to_value(&question).expect("plain values");
        let (status, body) = world.call(Method::POST, "/v1/accounts/999999999999/access", Some(question)).await;
        assert_eq!(status, StatusCode::NOT_FOUND, "{body}");
    }
}
