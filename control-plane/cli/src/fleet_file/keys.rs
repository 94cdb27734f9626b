//! Plans the custom access keys of an account and its users. A field that the file omits is left as it is.

use super::{
    accounts::DeclaredAccount,
    plan::{ACCOUNT_PLACEHOLDER, AccountChange, AccountKey, Action, Plan},
    resources::{is_same_policy, read_policy},
    schema::Key,
    source::child,
};
use crate::{CliError, Connection, custom_key::secret_from_text, endpoints::accounts};
use bulkhead_control_plane::http::periods::{format_with_millis, parse_time};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::custom_keys::{CustomKey, KeyOutcome, SavedKey, SetKey},
    error_text::is_revoked_secret,
};
use std::collections::{BTreeMap, BTreeSet};
use toml::Value;

struct DeclaredKey<'a> {
    /// The path of the key's table within that of the account.
    path: Vec<&'a str>,
    id: AccessKeyId,
    /// Whether the file gives an expiry time, or `never`.
    sets_expiry: bool,
    request: SetKey,
}

/// Returns the keys of the root user, followed by those of the other users.
fn declared_keys<'a>(account: &DeclaredAccount<'a>) -> Result<Vec<DeclaredKey<'a>>, CliError> {
    let table = account.table;
    let mut keys = Vec::new();
    for (label, key) in &table.keys {
        keys.push(parse_key(account, vec!["keys", label.as_str()], None, key)?);
    }
    for (name, user) in &table.users {
        for (label, key) in &user.keys {
            keys.push(parse_key(account, vec!["users", name.as_str(), "keys", label.as_str()], Some(name), key)?);
        }
    }
    Ok(keys)
}

fn parse_key<'a>(
    account: &DeclaredAccount<'_>,
    path: Vec<&'a str>,
    user: Option<&String>,
    key: &Key,
) -> Result<DeclaredKey<'a>, CliError> {
    let id_text = key.id.as_deref().or(path.last().copied()).unwrap_or_default();
    let id = id_text.parse::<AccessKeyId>().map_err(|error| account.error(&child(&path, &["id"]), error))?;
    let secret_path = child(&["accounts", account.label], &child(&path, &["secret"]));
    let secret = key.secret.as_ref().map(|reference| account.source.content(&secret_path, reference)).transpose()?;
    let policy = key.policy.as_ref().map(|value| read_policy(account, &child(&path, &["policy"]), value));

    let expiry_text = key.expires.as_ref().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let expires_at = expiry_text.filter(|text| text != "never").map(|text| parse_time("the value", &text));
    let request = SetKey {
        user: user.cloned(),
        access_key_id: Some(id.clone()),
        secret_access_key: secret.as_deref().map(secret_from_text),
        generate_secret: false,
        expires_at: expires_at.transpose().map_err(|reason| account.error(&child(&path, &["expires"]), reason))?,
        policy: policy.transpose()?,
        name: key.name.clone(),
        description: key.description.clone(),
        replace: false,
        dry_run: false,
    };

    request.validate().map_err(|reason| account.error(&path, reason))?;
    Ok(DeclaredKey { path, id, sets_expiry: key.expires.is_some(), request })
}

/// Checks everything that does not depend on the fleet. `ids` collects the key ids of the whole file.
pub fn validate(account: &DeclaredAccount<'_>, ids: &mut BTreeSet<AccessKeyId>) -> Result<(), CliError> {
    for DeclaredKey { path, id, .. } in declared_keys(account)? {
        if id.is_reserved() {
            return Err(account.error(&path, "ids of this form are reserved for generated keys; choose another"));
        }
        if !ids.insert(id) {
            return Err(account.error(&path, "another key in this file has the same id"));
        }
    }
    Ok(())
}

/// Returns the key with which a new account is created, instead of a generated one. It must have no policy, because a
/// policy can refer to the account's id.
pub fn first_root_key(account: &DeclaredAccount<'_>) -> Result<Option<SetKey>, CliError> {
    let mut requests = declared_keys(account)?.into_iter().map(|key| key.request);
    Ok(requests.find(|request| request.user.is_none() && request.policy.is_none()))
}

/// Returns a name for each key of a new account whose secret is generated. It is `ACCOUNT` for the first root key, and
/// otherwise `ACCOUNT.USER` or `ACCOUNT.KEY-ID`.
pub fn generated_key_names(account: &DeclaredAccount<'_>) -> Result<Vec<String>, CliError> {
    let first_key = first_root_key(account)?;
    let first_id = first_key.as_ref().and_then(|key| key.access_key_id.as_ref());
    let mut other_keys = declared_keys(account)?;
    other_keys.retain(|key| key.request.secret_access_key.is_none() && Some(&key.id) != first_id);

    let users = account.table.users.iter().filter(|(_, user)| user.has_generated_key());
    let labels = users.map(|(name, _)| name.clone()).chain(other_keys.iter().map(|key| key.id.to_string()));
    let mut names: Vec<_> = labels.map(|label| format!("{}.{label}", account.name())).collect();
    names.extend(first_key.is_none_or(|key| key.secret_access_key.is_none()).then(|| account.name().to_owned()));
    Ok(names)
}

pub async fn plan(
    api: &Connection,
    account: &DeclaredAccount<'_>,
    account_key: &AccountKey,
    skipped_users: &[String],
    plan: &mut Plan,
) -> Result<(), CliError> {
    let mut declared = declared_keys(account)?;
    declared.retain(|key| key.request.user.as_ref().is_none_or(|user| !skipped_users.contains(user)));
    if declared.is_empty() {
        return Ok(());
    }

    let mut current_keys = Vec::new();
    let mut recorded_ids = Vec::new();
    let mut created_with_account = None;
    if let AccountKey::Existing(id) = account_key {
        current_keys = api.call(accounts::LIST_CUSTOM_KEYS.with_ids(id)).await?;
        recorded_ids = api.call(accounts::SHOW_WITHDRAWN.with_ids(id)).await?.recorded_keys;
    } else {
        created_with_account = first_root_key(account)?.and_then(|request| request.access_key_id);
    }

    let email = &account.table.email;
    let mut ids: Vec<AccessKeyId> = declared.iter().map(|key| key.id.clone()).collect();
    for key in declared {
        let id = &key.id;
        let (verb, request) = match current_keys.iter().find(|current| current.access_key_id == *id) {
            None if created_with_account.as_ref() == Some(id) => continue,
            None if recorded_ids.contains(&id.to_string()) => {
                let command = match &key.request.user {
                    Some(user) => format!("user key create {email} {user}"),
                    None => format!("key create {email}"),
                };
                plan.warnings.push(format!(
                    "access key {id} no longer exists, and was skipped. Remove it from the file, or run `bulkhead \
                     {command} --key-id '{id}'` and apply the file again."
                ));
                continue;
            }
            None if has_revoked_secret(api, account_key, &key.request).await => {
                plan.warnings.push(format!(
                    "access key {id} was skipped, because `bulkhead account rekey` has revoked its secret. Put a new \
                     secret into the file."
                ));
                ids.retain(|other| other != id);
                continue;
            }
            None => ("create", key.request.clone()),
            Some(current) => {
                if current.disabled {
                    plan.warnings.push(format!("access key {id} stays disabled. See `bulkhead key enable`."));
                }

                let mut request = change_request(&key, current, account_key);
                let mut result = dry_run(api, current.account_id, &request).await;
                // This is no error, because a standalone server applies its file at every start.
                if result.as_ref().is_err_and(|error| is_revoked_secret(&error.to_string())) {
                    plan.warnings.push(format!(
                        "access key {id} keeps its present secret, because `bulkhead account rekey` has revoked the \
                         one in the file. Put a new secret into the file."
                    ));
                    request.secret_access_key = None;
                    result = dry_run(api, current.account_id, &request).await;
                }
                if result.map_err(|error| account.error(&key.path, error))?.outcome == KeyOutcome::Unchanged {
                    continue;
                }
                ("change", request)
            }
        };

        let description = format!("{verb} access key {id}");
        account.add(plan, &key.path, &description, account_key, AccountChange::SetKey(Box::new(request)));
    }

    let position = account.source.position(&["accounts", account.label]);
    plan.add_unlisted(position, Action::ChangeAccount(account_key.clone(), AccountChange::RecordKeyIds(ids)));
    Ok(())
}

/// Whether a key cannot be created because a rekey has revoked its secret. The creation itself reports other errors,
/// which earlier steps of the plan may prevent.
async fn has_revoked_secret(api: &Connection, account_key: &AccountKey, request: &SetKey) -> bool {
    let AccountKey::Existing(account) = account_key else { return false };
    let result = dry_run(api, *account, &SetKey { policy: None, ..request.clone() }).await;
    result.is_err_and(|error| is_revoked_secret(&error.to_string()))
}

async fn dry_run(api: &Connection, account: AccountId, request: &SetKey) -> Result<SavedKey, CliError> {
    api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(&account), &SetKey { dry_run: true, ..request.clone() }).await
}

/// Returns the request that gives an existing key the values in the file, and keeps its others.
fn change_request(key: &DeclaredKey<'_>, current: &CustomKey, account_key: &AccountKey) -> SetKey {
    let declared = key.request.clone();
    let new_policy = declared.policy.filter(|policy| !is_same_policy(policy, current.policy.as_ref(), account_key));
    SetKey {
        user: declared.user,
        access_key_id: declared.access_key_id,
        secret_access_key: declared.secret_access_key,
        generate_secret: false,
        expires_at: if key.sets_expiry { declared.expires_at } else { current.expires_at },
        policy: new_policy
            .map(|policy| with_account_id(&policy, current.account_id))
            .or_else(|| current.policy.clone()),
        name: declared.name.or_else(|| current.name.clone()),
        description: declared.description.or_else(|| current.description.clone()),
        replace: true,
        dry_run: false,
    }
}

fn with_account_id(policy: &str, account: AccountId) -> String {
    policy.replace(ACCOUNT_PLACEHOLDER, &account.to_string())
}

/// Returns the tables of the keys with chosen ids that belong to `user`, or to the root user. They have no secrets.
pub fn export(keys: &[CustomKey], user: Option<&str>) -> BTreeMap<String, Key> {
    let mut tables = BTreeMap::new();
    for key in keys.iter().filter(|key| key.user.as_deref() == user && !key.access_key_id.is_reserved()) {
        let table = Key {
            id: Some(key.access_key_id.to_string()),
            secret: None,
            expires: key.expires_at.map(|time| Value::String(format_with_millis(time))),
            policy: key.policy.clone().map(Value::String),
            name: key.name.clone(),
            description: key.description.clone(),
        };
        tables.insert(key.access_key_id.to_string(), table);
    }
    tables
}
