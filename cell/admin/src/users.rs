//! `/admin/v1/accounts/{account}/users`: lets operators manage an account's users, with the same rules as the IAM API
//! ([`bulkhead_cell_ops::identities`]).

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::identity::{Identity, IdentityKind};
use bulkhead_cell_ops::{
    AuthorizationContext, Caller, OpError,
    identities::{IdentityEdit, commit_edit as change_identities},
    principals,
};
use bulkhead_model::{
    AccountId,
    api::cell::{ChangeUsers, CreatedUserKey, User, UserChange, UserChangeResult, UserKey},
};
use bulkhead_raft_store::StoreError;
use std::{collections::BTreeMap, time::Duration};

/// Lists the account's users, ordered by name.
pub(super) async fn list(admin: AdminState, account: AccountId) -> Result<Vec<User>, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    view.account(account)?.ok_or(AdminError::NoSuchAccount)?;

    let keys = view.user_access_keys(account)?;
    let mut users = Vec::new();
    for user in view.identities(account, IdentityKind::User)? {
        let user_keys = keys.iter().filter(|(_, key)| key.user.eq_ignore_ascii_case(&user.name));
        let user_keys = user_keys.map(|(id, key)| {
            Ok::<_, StoreError>(UserKey {
                access_key_id: key.public_id(id).clone(),
                created_at: key.created_at,
                disabled: !key.is_active,
                expires_at: key.expires_at,
                last_used_at: view.access_key_last_use(id)?.map(|last_use| last_use.used_at),
                has_policy: key.custom.as_ref().is_some_and(|custom| custom.policy.is_some()),
                name: key.custom.as_ref().and_then(|custom| custom.name.clone()),
            })
        });

        let keys = user_keys.collect::<Result<_, _>>()?;
        users.push(User { keys, ..to_api_user(account, user) });
    }

    users.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(users)
}

pub(super) async fn change(
    admin: AdminState,
    account: AccountId,
    ChangeUsers { request: request_id, change }: ChangeUsers,
) -> Result<UserChangeResult, AdminError> {
    let caller = Caller::internal(account, AuthorizationContext::root(account), request_id, admin.deadline());
    let apply_change = |edit: &mut IdentityEdit<'_>| match &change {
        UserChange::CreateUser { user } => {
            let created_user = edit.create_identity(IdentityKind::User, user, "/", Vec::new())?;
            Ok(UserChangeResult::User(to_api_user(account, created_user)))
        }
        UserChange::DeleteUser { user } => {
            edit.delete_identity(IdentityKind::User, user).map(|()| UserChangeResult::Deleted)
        }
        UserChange::CreateKey { user, valid_seconds } => {
            let validity = valid_seconds.map(|seconds| Duration::from_secs(seconds.into()));
            let created_key = edit.create_key(user, validity, &admin.cell_key)?;
            Ok(UserChangeResult::Key(CreatedUserKey {
                user: created_key.record.user,
                access_key_id: created_key.access_key_id,
                secret_access_key: created_key.secret,
                expires_at: created_key.record.expires_at,
            }))
        }
        UserChange::DeleteKey { user, key } => {
            edit.set_active_or_delete_key(user, key, None).map(|()| UserChangeResult::Deleted)
        }
    };

    Ok(change_identities(&admin.node_context, &caller, apply_change).await?)
}

/// Converts a user to its API form, without its keys.
fn to_api_user(account: AccountId, user: Identity) -> User {
    let arn = format!("arn:aws:iam::{account}:user{}{}", user.path, user.name);
    User { arn, name: user.name, created_at: user.created_at, groups: user.groups, keys: Vec::new() }
}

/// Returns the unique id of the principal that each given ARN names, if that principal exists. Another cell needs these
/// ids to store a policy that refers to this account's principals.
pub(super) async fn principal_ids(
    admin: AdminState,
    account: AccountId,
    arns: Vec<String>,
) -> Result<BTreeMap<String, String>, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    if view.account(account)?.is_none() {
        return Err(OpError::NotExecuted(format!("account {account} is not in this cell")).into());
    }
    Ok(principals::unique_ids(&view, account, arns)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{ACCOUNT_PATH, TestNode};
    use bulkhead_model::{AccessKeyId, RequestId, api::error::ApiError};
    use http::{Method, StatusCode};

    struct UsersClient(TestNode);

    impl UsersClient {
        async fn change(&self, request_number: u128, change: UserChange) -> Result<UserChangeResult, (u16, String)> {
            // Put the number in the upper 64 bits of the request id. These bits are normally random, and are the same
            // in all attempts of one request.
            let change = ChangeUsers { request: RequestId(request_number << 64), change };
            let body = serde_json::to_value(change).expect("the request serializes");

            // Retry on 503. A newly formed cell rejects changes to users until it has upgraded its storage format,
            // which takes a few seconds.
            loop {
                let (status, response_body) =
                    self.0.call(Method::POST, &format!("{ACCOUNT_PATH}/users"), Some(body.clone())).await;
                match status {
                    StatusCode::SERVICE_UNAVAILABLE => {}
                    StatusCode::OK => return Ok(serde_json::from_slice(&response_body).expect("a valid response")),
                    other => {
                        let error: ApiError = serde_json::from_slice(&response_body).expect("an error");
                        return Err((other.as_u16(), error.message));
                    }
                }
            }
        }

        async fn create_key(&self, request_number: u128) -> Result<(AccessKeyId, String), (u16, String)> {
            match self.change(request_number, UserChange::CreateKey { user: "bob".into(), valid_seconds: None }).await?
            {
                UserChangeResult::Key(key) => Ok((key.access_key_id, key.secret_access_key)),
                UserChangeResult::User(_) | UserChangeResult::Deleted => panic!("expected a created key"),
            }
        }

        async fn list(&self) -> Vec<User> {
            let (status, body) = self.0.call(Method::GET, &format!("{ACCOUNT_PATH}/users"), None).await;
            assert_eq!(status, StatusCode::OK);
            serde_json::from_slice(&body).expect("users")
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn user_management_follows_iam_rules() {
        let client = UsersClient(TestNode::start_with_raft_group().await);
        assert_eq!(client.0.put_account(ACCOUNT_PATH, 1).await.0, StatusCode::NO_CONTENT);
        let create = |name: &str| UserChange::CreateUser { user: name.into() };
        let assert_rejected = |outcome: Result<UserChangeResult, (u16, String)>, status: u16, expected_text: &str| {
            let (actual_status, message) = outcome.err().expect(expected_text);
            assert!(actual_status == status && message.contains(expected_text), "{actual_status} {message}");
        };

        for _ in 0..2 {
            let result = client.change(1, create("bob")).await;
            let Ok(UserChangeResult::User(bob)) = result else { panic!("a retried request returns the same response") };
            assert_eq!((bob.name.as_str(), bob.arn.as_str()), ("bob", "arn:aws:iam::100000000001:user/bob"));
        }

        assert_rejected(client.change(2, create("Bob")).await, 409, "already exists");
        assert_rejected(client.change(3, create("a b")).await, 400, "A-Z, a-z, 0-9");

        let (first_key, secret) = client.create_key(4).await.expect("bob exists");
        assert_eq!(
            client.create_key(4).await,
            Ok((first_key.clone(), secret.clone())),
            "a retried request returns the same key"
        );

        let credential =
            client.0.admin.index.local_view().credential(&first_key).expect("readable").expect("it was made");
        assert_eq!(client.0.admin.cell_key.decrypt_secret(&first_key, &credential), Ok(secret));
        let (second_key, _) = client.create_key(5).await.expect("a user may have two keys");
        assert_eq!(client.create_key(6).await.map_err(|(status, _)| status), Err(422));

        let listed_users = client.list().await;
        assert_eq!(listed_users.len(), 1);
        let mut keys: Vec<_> =
            listed_users[0].keys.iter().map(|key| (key.access_key_id.clone(), key.disabled)).collect();
        keys.sort();

        let mut expected = [(first_key.clone(), false), (second_key.clone(), false)];
        expected.sort();
        assert_eq!(keys, expected);

        let delete = || UserChange::DeleteUser { user: "bob".into() };
        assert_rejected(client.change(7, delete()).await, 409, "delete access keys");
        for (request_number, key) in [(8, first_key), (9, second_key)] {
            let change = UserChange::DeleteKey { user: "bob".into(), key: key.to_string() };
            assert!(client.change(request_number, change).await.is_ok());
        }

        assert!(client.change(10, delete()).await.is_ok());
        assert_rejected(client.change(11, delete()).await, 404, "bob cannot be found");
        assert_eq!(client.list().await, []);
    }
}
