//! Plans the custom access keys of an account and its users.

use super::{
    accounts::DeclaredAccount,
    current_account::CurrentAccount,
    plan::AccountChange,
    planner::{EXISTS, Planner, Presence},
    schema::Key,
    source::child,
    statements,
    withdrawals::{self, KEY_PREFIX},
};
use crate::{CliError, Connection, custom_key::secret_from_text, declarations::secret_digest, endpoints::accounts};
use bulkhead_api::periods::{format_with_millis, parse_time};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{
        custom_keys::{CustomKey, KeyOutcome, SetKey},
        declarations::{Decision, Merge, digest},
    },
    error_text::is_revoked_secret,
};
use bulkhead_service::env::Clock;
use std::collections::{BTreeMap, BTreeSet};
use toml::Value;

/// How a declared secret relates to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretState {
    Current,
    New,
    /// Somebody has taken the secret out of use, so no declaration can set it.
    Revoked,
}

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
    let policy = key.policy.as_ref().map(|value| account.read_policy(&child(&path, &["policy"]), value));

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
        is_declared: true,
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

/// Asks the account's cell whether a key has this secret, and if not, whether a declaration may set it.
///
/// # Errors
/// Fails if the secret of an existing key cannot be compared.
pub async fn fetch_secret_state(
    api: &Connection,
    account: AccountId,
    declared: &SetKey,
    current: Option<&CustomKey>,
) -> Result<SecretState, CliError> {
    let dry_run = async |is_declared| {
        let unchanged = current.cloned().map(CustomKey::into_request).unwrap_or_default();
        let request = SetKey {
            access_key_id: declared.access_key_id.clone(),
            secret_access_key: declared.secret_access_key.clone(),
            dry_run: true,
            is_declared,
            ..unchanged
        };
        api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(&account), &request).await.map(|saved| saved.outcome)
    };

    // During an upgrade, a cell can compare secrets but may not know declarations.
    let outcome = match dry_run(false).await {
        Ok(KeyOutcome::Unchanged) => return Ok(SecretState::Current),
        Ok(_) | Err(_) => dry_run(true).await,
    };
    match outcome {
        Ok(KeyOutcome::Unchanged) => Ok(SecretState::Current),
        Err(error) if is_revoked_secret(&error.to_string()) => Ok(SecretState::Revoked),
        Err(error) if current.is_some() => Err(error),
        // The creation of the key checks the secret again, and reports other errors.
        Ok(_) | Err(_) => Ok(SecretState::New),
    }
}

pub async fn fetch_secret_states(
    api: &Connection,
    account: &DeclaredAccount<'_>,
    id: AccountId,
    current_keys: &[CustomKey],
) -> Result<BTreeMap<AccessKeyId, SecretState>, CliError> {
    let mut states = BTreeMap::new();
    for key in declared_keys(account)?.into_iter().filter(|key| key.request.secret_access_key.is_some()) {
        let current = current_keys.iter().find(|current| current.access_key_id == key.id);
        let state = fetch_secret_state(api, id, &key.request, current).await;
        states.insert(key.id, state.map_err(|error| account.error(&key.path, error))?);
    }
    Ok(states)
}

pub fn plan(
    planner: &mut Planner<'_>,
    current: &CurrentAccount,
    users: &BTreeMap<String, Presence>,
) -> Result<(), CliError> {
    let first_key = first_root_key(planner.account)?.filter(|_| planner.account_id().is_none());
    let first_id = first_key.and_then(|request| request.access_key_id);
    for key in declared_keys(planner.account)? {
        let owner = key.request.user.as_ref().map_or(Presence::Existing, |user| users[user]);
        // The creation of the account has created this key.
        plan_key(planner, current, if first_id.as_ref() == Some(&key.id) { Presence::Missing } else { owner }, &key);
    }
    Ok(())
}

fn plan_key(planner: &mut Planner<'_>, current: &CurrentAccount, owner: Presence, key: &DeclaredKey<'_>) {
    let id = &key.id;
    let item = format!("{KEY_PREFIX}{id}");
    let secret = current.secrets.get(id).copied();
    let revoked_text = format!("the declared secret of access key {id} was revoked; declare a new one");
    let user = key.request.user.as_deref().map(str::to_ascii_lowercase);
    let secret_item = format!("key-fields/secret/{id}");
    let secret_value = digest(&(&user, key.request.secret_access_key.as_ref().map(|secret| secret_digest(id, secret))));

    let Some(existing) = current.custom_key(id.as_str()) else {
        let mut presence = Presence::Missing;
        match planner.decide(owner, &item, EXISTS, false) {
            Decision::Matches => {}
            Decision::Keep => planner.add_difference(&format!("access key {id} does not exist")),
            Decision::Apply if secret == Some(SecretState::Revoked) => {
                planner.merge.take_staged();
                planner.add_difference(&revoked_text);
            }
            Decision::Apply => presence = Presence::New,
        }

        planner.decide(presence, &secret_item, &secret_value, false);
        merge_fields(planner, presence, key, &mut SetKey::default());
        if presence == Presence::New {
            let change = AccountChange::SetKey(Box::new(key.request.clone()));
            planner.add(&key.path, &format!("create access key {id}"), change);
        }
        return;
    };

    if existing.user.as_deref().map(str::to_ascii_lowercase) != user {
        planner.merge.settle(&item, Some(EXISTS));
        return match planner.merge.decide(&secret_item, &secret_value, false) {
            Decision::Apply => planner.fail(&key.path, "another user has a key with this id; choose another id"),
            Decision::Matches | Decision::Keep => planner.add_difference(&format!("access key {id} has another user")),
        };
    }

    let unchanged = SetKey { is_declared: true, ..existing.clone().into_request() };
    let mut request = unchanged.clone();
    if secret == Some(SecretState::Revoked) {
        planner.merge.settle(&secret_item, Some(&secret_value));
        planner.add_difference(&revoked_text);
    } else {
        match planner.merge.decide(&secret_item, &secret_value, secret != Some(SecretState::New)) {
            Decision::Matches => {}
            Decision::Keep => planner.add_difference(&format!("access key {id} has another secret")),
            Decision::Apply => request.secret_access_key.clone_from(&key.request.secret_access_key),
        }
    }

    merge_fields(planner, Presence::Existing, key, &mut request);
    if request != unchanged {
        planner.add(&key.path, &format!("change access key {id}"), AccountChange::SetKey(Box::new(request)));
    }

    planner.merge.settle(&item, Some(EXISTS));
    if existing.disabled && !withdrawals::enable_again(planner, current, &key.path, &item) {
        planner.add_difference(&format!("access key {id} is disabled; see `bulkhead key enable`"));
    }
}

/// Sets the declared fields of `request` that are to be applied. A field that the file omits is left as it is.
fn merge_fields(planner: &mut Planner<'_>, presence: Presence, key: &DeclaredKey<'_>, request: &mut SetKey) {
    let account = planner.account_id();
    let declared = &key.request;
    let item = |field: &str| format!("key-fields/{field}/{}", key.id);
    let subject = |field: &str| format!("the {field} of access key {}", key.id);

    // Ending a key's life early revokes its secret, so only a changed declaration extends it.
    let has_expired = request.expires_at.is_some_and(|time| time <= Clock::system().wall_time());
    let is_revoked = |merge: &Merge| has_expired && !merge.has_changed(&item("expiry"), &digest(&declared.expires_at));
    if key.sets_expiry && is_revoked(&planner.merge) && declared.expires_at != request.expires_at {
        planner.merge.settle(&item("expiry"), Some(&digest(&declared.expires_at)));
        planner.add_difference(&format!("access key {} has expired earlier than declared", key.id));
    } else if key.sets_expiry
        && planner.should_set(presence, &item("expiry"), &subject("expiry"), &declared.expires_at, &request.expires_at)
    {
        request.expires_at = declared.expires_at;
    }

    for (field, declared_text, text) in [
        ("policy", &declared.policy, &mut request.policy),
        ("name", &declared.name, &mut request.name),
        ("description", &declared.description, &mut request.description),
    ] {
        let comparable = |text: &Option<String>| match field {
            "policy" => text.as_ref().map(|policy| statements::meaning(policy, account)),
            _ => text.clone(),
        };
        if declared_text.is_some()
            && planner.should_set(
                presence,
                &item(field),
                &subject(field),
                &comparable(declared_text),
                &comparable(text),
            )
        {
            text.clone_from(declared_text);
        }
    }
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
