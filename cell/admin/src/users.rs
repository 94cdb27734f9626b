//! `/admin/v1/accounts/{account}/users`: the users of an account for its operators, by the rules of the IAM API ([`bulkhead_cell_ops::identities`]).

use super::{
    Admin,
    accounts::{id, json},
    error::AdminError,
};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
};
use bulkhead_cell_index::identity::{Identity, IdentityKind};
use bulkhead_cell_ops::{
    Caller, OpError, Requester,
    identities::{Edit, change as change_identities},
    principals,
};
use bulkhead_model::{
    AccountId,
    api::cell::{ChangeUsers, CreatedUserKey, User, UserChange, UserKey, UsersChanged},
};
use bulkhead_replica::StoreError;
use std::{collections::BTreeMap, time::Duration};

/// `GET /admin/v1/accounts/{account}/users`: in the order of their names.
pub(super) async fn list(
    State(admin): State<Admin>,
    Path(account): Path<String>,
) -> Result<Json<Vec<User>>, AdminError> {
    let account = id(&account)?;
    let view = admin.index.read(admin.deadline()).await?;
    view.account(account)?.ok_or(AdminError::NotFound)?;
    let keys = view.user_keys(account)?;
    let mut users = Vec::new();
    for user in view.identities(account, IdentityKind::User)? {
        let of_user = keys.iter().filter(|(_, key)| key.user.eq_ignore_ascii_case(&user.name));
        let of_user = of_user.map(|(id, key)| {
            Ok::<_, StoreError>(UserKey {
                access_key_id: id.clone(),
                created_at: key.created,
                disabled: !key.is_active,
                expires_at: key.expires,
                last_used_at: view.key_use(id)?.map(|last| last.time),
            })
        });
        let keys = of_user.collect::<Result<_, _>>()?;
        users.push(User { keys, ..shown(account, user) });
    }
    users.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(Json(users))
}

/// `POST /admin/v1/accounts/{account}/users`
pub(super) async fn change(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<Json<UsersChanged>, AdminError> {
    let account = id(&account)?;
    let ChangeUsers { request, change } = json(&body)?;
    let caller = Caller::internal(account, Requester::root(account), request, admin.deadline());
    let decide = |edit: &mut Edit<'_>| match &change {
        UserChange::CreateUser { user } => {
            let created = edit.create(IdentityKind::User, user, "/", Vec::new())?;
            Ok(UsersChanged::User(shown(account, created)))
        }
        UserChange::DeleteUser { user } => edit.delete(IdentityKind::User, user).map(|()| UsersChanged::Deleted),
        UserChange::CreateKey { user, valid_seconds } => {
            let valid = valid_seconds.map(|seconds| Duration::from_secs(seconds.into()));
            let made = edit.create_key(user, valid, &admin.cell_key)?;
            Ok(UsersChanged::Key(CreatedUserKey {
                user: made.key.user,
                access_key_id: made.id,
                secret_access_key: made.secret,
                expires_at: made.key.expires,
            }))
        }
        UserChange::DeleteKey { user, key } => edit.change_key(user, key, None).map(|()| UsersChanged::Deleted),
    };
    Ok(Json(change_identities(&admin.calls, &caller, decide).await?))
}

/// A user without its keys.
fn shown(account: AccountId, user: Identity) -> User {
    let arn = format!("arn:aws:iam::{account}:user{}{}", user.path, user.name);
    User { arn, name: user.name, created_at: user.created, groups: user.groups, keys: Vec::new() }
}

/// The unique ids of those ARNs that exist, for a policy in another cell.
pub(super) async fn principal_ids(
    State(admin): State<Admin>,
    Path(account): Path<AccountId>,
    Json(arns): Json<Vec<String>>,
) -> Result<Json<BTreeMap<String, String>>, AdminError> {
    let view = admin.index.read(admin.deadline()).await?;
    if view.account(account)?.is_none() {
        return Err(OpError::NotExecuted(format!("account {account} is not in this cell")).into());
    }
    Ok(Json(principals::ids_of(&view, account, arns)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{ACCOUNT, Node};
    use bulkhead_model::{AccessKeyId, RequestId, api::error::ApiError};
    use http::{Method, StatusCode};

    struct Users(Node);

    impl Users {
        async fn change(&self, request: u128, change: UserChange) -> Result<UsersChanged, (u16, String)> {
            // All tries of a request have the same random bits.
            let change = ChangeUsers { request: RequestId(request << 64), change };
            let body = serde_json::to_value(change).expect("plain values");
            // A cell that was just formed raises its format within seconds. Until then it refuses changes of users with 503.
            loop {
                let (status, answer) = self.0.call(Method::POST, &format!("{ACCOUNT}/users"), Some(body.clone())).await;
                match status {
                    StatusCode::SERVICE_UNAVAILABLE => {}
                    StatusCode::OK => return Ok(serde_json::from_slice(&answer).expect("an answer")),
                    other => {
                        let error: ApiError = serde_json::from_slice(&answer).expect("an error");
                        return Err((other.as_u16(), error.message));
                    }
                }
            }
        }

        async fn create_key(&self, request: u128) -> Result<(AccessKeyId, String), (u16, String)> {
            match self.change(request, UserChange::CreateKey { user: "bob".into(), valid_seconds: None }).await? {
                UsersChanged::Key(key) => Ok((key.access_key_id, key.secret_access_key)),
                UsersChanged::User(_) | UsersChanged::Deleted => panic!("a key was asked for"),
            }
        }

        async fn list(&self) -> Vec<User> {
            let (status, body) = self.0.call(Method::GET, &format!("{ACCOUNT}/users"), None).await;
            assert_eq!(status, StatusCode::OK);
            serde_json::from_slice(&body).expect("users")
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn operators_manage_users_by_the_rules_of_the_iam_api() {
        let users = Users(Node::formed().await);
        assert_eq!(users.0.put_account(ACCOUNT, 1).await.0, StatusCode::NO_CONTENT);
        let create = |name: &str| UserChange::CreateUser { user: name.into() };
        let refused = |outcome: Result<UsersChanged, (u16, String)>, status: u16, says: &str| {
            let (found, why) = outcome.err().expect(says);
            assert!(found == status && why.contains(says), "{found} {why}");
        };
        for _ in 0..2 {
            let created = users.change(1, create("bob")).await;
            let Ok(UsersChanged::User(bob)) = created else { panic!("the same request has the same answer") };
            assert_eq!((bob.name.as_str(), bob.arn.as_str()), ("bob", "arn:aws:iam::100000000001:user/bob"));
        }
        refused(users.change(2, create("Bob")).await, 409, "already exists");
        refused(users.change(3, create("a b")).await, 400, "A-Z, a-z, 0-9");

        let (first, secret) = users.create_key(4).await.expect("there is bob");
        assert_eq!(users.create_key(4).await, Ok((first.clone(), secret.clone())), "the answer was lost");
        let credential = users.0.admin.index.local().credential(&first).expect("readable").expect("it was made");
        assert_eq!(users.0.admin.cell_key.open(&first, &credential), Ok(secret));
        let (second, _) = users.create_key(5).await.expect("two are allowed");
        assert_eq!(users.create_key(6).await.map_err(|(status, _)| status), Err(422));
        let listed = users.list().await;
        assert_eq!(listed.len(), 1);
        let mut keys: Vec<_> = listed[0].keys.iter().map(|key| (key.access_key_id.clone(), key.disabled)).collect();
        keys.sort();
        let mut expected = [(first.clone(), false), (second.clone(), false)];
        expected.sort();
        assert_eq!(keys, expected);

        let delete = || UserChange::DeleteUser { user: "bob".into() };
        refused(users.change(7, delete()).await, 409, "delete access keys");
        for (request, key) in [(8, first), (9, second)] {
            let change = UserChange::DeleteKey { user: "bob".into(), key: key.to_string() };
            assert!(users.change(request, change).await.is_ok());
        }
        assert!(users.change(10, delete()).await.is_ok());
        refused(users.change(11, delete()).await, 404, "bob cannot be found");
        assert_eq!(users.list().await, []);
    }
}
