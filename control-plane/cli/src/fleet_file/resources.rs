//! Plans an account's users, buckets and policies.

use super::{
    accounts::DeclaredAccount,
    plan::{ACCOUNT_PLACEHOLDER, AccountChange, AccountKey, Action, Plan},
    schema::{Bucket, Reference},
    source::child,
};
use crate::{
    CliError, Connection,
    account_limits::bucket_quota_text,
    endpoints::accounts::{
        self, AccountResources, BucketSettings, ResourceChange, ResourceSelection, SELECTED_RESOURCES_MAX,
    },
};
use bulkhead_control_plane::buckets::endpoints as buckets;
use bulkhead_model::{
    AccountId,
    api::{cell::User, usage::BucketQuota},
    names::check_bucket_name,
};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use toml::Value;

/// The inline policy in which a recovery keeps a user's denials.
pub const RESTRICTIONS_POLICY_NAME: &str = "BulkheadRestrictions";

/// Checks everything that does not depend on the fleet.
pub fn validate(account: &DeclaredAccount<'_>) -> Result<(), CliError> {
    let is_iam_name = |name: &str, length_max: usize| {
        (1..=length_max).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte))
    };

    let mut user_names = BTreeSet::new();
    for (name, user) in &account.table.users {
        if !is_iam_name(name, 64) || !user_names.insert(name.to_ascii_lowercase()) {
            let reason = "a name has 1 to 64 letters, digits and +=,.@_-, and must be unique regardless of case";
            return Err(account.error(&["users", name.as_str()], reason));
        }
        for (policy_name, policy) in user.policies.iter() {
            let keys = ["users", name.as_str(), "policies", policy_name.as_str()];
            if !is_iam_name(policy_name, 128) {
                return Err(account.error(&keys, "a name has 1 to 128 letters, digits and +=,.@_-"));
            }
            if policy_name.eq_ignore_ascii_case(RESTRICTIONS_POLICY_NAME) {
                return Err(account.error(&keys, "this policy holds denials from a recovery; remove it from the file"));
            }
            read_policy(account, &keys, policy)?;
        }
    }

    for (name, bucket) in &account.table.buckets {
        let keys = ["buckets", name.as_str()];
        check_bucket_name(name).map_err(|error| account.error(&keys, error))?;
        bucket_quota(account, name, bucket, BucketQuota::NONE)?;
        if let Some(policy) = &bucket.policy {
            read_policy(account, &child(&keys, &["policy"]), policy)?;
        }

        if let Some(retention) = bucket.retention
            && !matches!((retention.days, retention.years), (Some(1..), None) | (None, Some(1..)))
        {
            return Err(account.error(&child(&keys, &["retention"]), "specify either days or years, at least 1"));
        }
        if bucket.retention.is_some() && bucket.object_lock != Some(true) {
            return Err(account.error(&child(&keys, &["retention"]), "requires object_lock = true"));
        }
        if bucket.object_lock == Some(true) && bucket.versioning == Some(false) {
            return Err(account.error(&child(&keys, &["versioning"]), "Object Lock requires versioning"));
        }
    }

    Ok(())
}

/// Returns `quota` with the file's values.
fn bucket_quota(
    account: &DeclaredAccount<'_>,
    bucket_name: &str,
    bucket: &Bucket,
    mut quota: BucketQuota,
) -> Result<BucketQuota, CliError> {
    for (name, value) in bucket.quota.iter() {
        let keys = ["buckets", bucket_name, "quota", name.as_str()];
        let field = match name.as_str() {
            "bytes" => &mut quota.bytes,
            "objects" => &mut quota.objects,
            _ => return Err(account.error(&keys, "no such quota; expected bytes or objects")),
        };
        *field = account.amount(&keys, value, "none")?;
    }
    Ok(quota)
}

pub fn read_policy(account: &DeclaredAccount<'_>, keys: &[&str], value: &Value) -> Result<String, CliError> {
    let text = match (value.as_str(), Reference::from_value(value)) {
        (Some(text), _) => text.to_owned(),
        (None, Some(reference)) => account.source.content(&child(&["accounts", account.label], keys), &reference)?,
        (None, None) => return Err(account.error(keys, r#"expected JSON in a string, or { file = "PATH" }"#)),
    };

    match serde_json::from_str::<Json>(&text) {
        Ok(policy) if policy.get("Statement").is_some() => Ok(text.trim().to_owned()),
        Ok(_) => Err(account.error(keys, "the policy has no Statement")),
        Err(error) => Err(account.error(keys, format!("the policy is not valid JSON: {error} of the policy"))),
    }
}

/// Returns whether the account already has this policy, regardless of formatting.
pub fn is_same_policy(declared: &str, current: Option<&String>, key: &AccountKey) -> bool {
    let AccountKey::Existing(id) = key else { return false };
    let parse = |text: &str| serde_json::from_str::<Json>(text).ok().map(|policy| normalise(policy, false));
    current.is_some_and(|current| parse(current) == parse(&declared.replace(ACCOUNT_PLACEHOLDER, &id.to_string())))
}

/// Returns the declared bucket policy with the `Deny` statements that a recovery may have added to the current one, or
/// `None` if it lacks none. A recovery does not mark its statements, but they never have a `Sid`.
pub fn with_kept_denials(declared: &str, current: Option<&String>, key: &AccountKey) -> Option<String> {
    let AccountKey::Existing(id) = key else { return None };
    let statements_of = |policy: &Json| match &policy["Statement"] {
        Json::Array(statements) => statements.clone(),
        statement => vec![statement.clone()],
    };
    let meaning_of = |statement: &Json| {
        let mut fields = statement.as_object().cloned().unwrap_or_default();
        fields.remove("Sid");
        normalise(Json::Object(fields), false)
    };

    let mut policy: Json = serde_json::from_str(&declared.replace(ACCOUNT_PLACEHOLDER, &id.to_string())).ok()?;
    let mut statements = statements_of(&policy);
    let declared_meanings: Vec<Json> = statements.iter().map(meaning_of).collect();

    let current: Json = serde_json::from_str(current?).ok()?;
    let mut kept_denials = statements_of(&current);
    kept_denials.retain(|statement| {
        statement["Effect"] == "Deny"
            && statement.get("Sid").is_none()
            && !declared_meanings.contains(&meaning_of(statement))
    });
    if kept_denials.is_empty() {
        return None;
    }

    statements.extend(kept_denials);
    *policy.get_mut("Statement")? = Json::Array(statements);
    Some(policy.to_string())
}

/// Replaces a list of one value with the value, and an account id that is a principal with its ARN.
fn normalise(value: Json, is_principal: bool) -> Json {
    match value {
        Json::Array(mut items) if items.len() == 1 => normalise(items.remove(0), is_principal),
        Json::Array(items) => Json::Array(items.into_iter().map(|item| normalise(item, is_principal)).collect()),
        Json::Object(fields) => {
            let normalise_field = |(name, item): (String, Json)| {
                let item = normalise(item, name == "AWS");
                (name, item)
            };
            Json::Object(fields.into_iter().map(normalise_field).collect())
        }
        Json::String(id) if is_principal && id.parse::<AccountId>().is_ok() => format!("arn:aws:iam::{id}:root").into(),
        other => other,
    }
}

/// Reads the settings of buckets and the policies of existing users.
pub(super) async fn fetch(
    api: &Connection,
    id: AccountId,
    mut buckets: Vec<String>,
    mut users: Vec<String>,
) -> Result<AccountResources, CliError> {
    let mut resources = AccountResources::default();
    while !buckets.is_empty() || !users.is_empty() {
        let selection = ResourceSelection {
            buckets: buckets.split_off(buckets.len().saturating_sub(SELECTED_RESOURCES_MAX)),
            users: users.split_off(users.len().saturating_sub(SELECTED_RESOURCES_MAX)),
            check_empty: false,
        };
        let page = api.call_with_body(accounts::READ_RESOURCES.with_ids(&id), &selection).await?;
        resources.buckets.extend(page.buckets);
        resources.user_policies.extend(page.user_policies);
    }
    Ok(resources)
}

pub async fn plan(
    api: &Connection,
    account: &DeclaredAccount<'_>,
    key: &AccountKey,
    plan: &mut Plan,
) -> Result<(), CliError> {
    let mut users = Vec::new();
    let mut recorded_users = Vec::new();
    let mut current = AccountResources::default();
    if let AccountKey::Existing(id) = key {
        if !account.table.users.is_empty() {
            users = api.call(accounts::LIST_USERS.with_ids(id)).await?;
        }

        if account.table.users.keys().any(|name| find_user(&users, name).is_none()) {
            recorded_users = api.call(accounts::SHOW_WITHDRAWN.with_ids(id)).await?.recorded_users;
        }

        let mut user_names = Vec::new();
        for (name, user) in &account.table.users {
            if !user.policies.is_empty() && find_user(&users, name).is_some() {
                user_names.push(name.clone());
            }
        }
        let bucket_names: Vec<String> = account.table.buckets.keys().cloned().collect();
        current = fetch(api, *id, bucket_names, user_names).await.map_err(|error| account.error(&[], error))?;
    }

    // Users come first, because a bucket policy may refer to them.
    let skipped_users = plan_users(account, key, &users, &recorded_users, &current, plan)?;
    super::keys::plan(api, account, key, &skipped_users, plan).await?;
    for (name, bucket) in &account.table.buckets {
        let settings = current.buckets.get(name);
        if settings.is_none()
            && let Some(claim) = api.call_optional(buckets::SHOW.with_ids(name)).await?
            && !matches!(key, AccountKey::Existing(id) if *id == claim.account)
        {
            let reason = format!("this name is taken by account {}", claim.account);
            return Err(account.error(&["buckets", name.as_str()], reason));
        }

        for (description, change) in bucket_changes(account, key, name, bucket, settings, &mut plan.warnings)? {
            account.add(plan, &["buckets", name.as_str()], &description, key, AccountChange::Resource(change));
        }
    }

    Ok(())
}

fn find_user<'a>(users: &'a [User], name: &str) -> Option<&'a User> {
    users.iter().find(|user| user.name.eq_ignore_ascii_case(name))
}

/// Returns the names of the declared users that were skipped because they have been deleted.
fn plan_users(
    account: &DeclaredAccount<'_>,
    key: &AccountKey,
    users: &[User],
    recorded_users: &[String],
    current: &AccountResources,
    plan: &mut Plan,
) -> Result<Vec<String>, CliError> {
    let mut skipped_users = Vec::new();
    for (name, user) in &account.table.users {
        let with_key = user.has_generated_key();
        match find_user(users, name) {
            None if recorded_users.contains(&name.to_ascii_lowercase()) => {
                plan.warnings.push(format!(
                    "user {name} no longer exists, and was skipped. Remove it from the file, or run \
                     `bulkhead user create {} {name}` and apply the file again.",
                    account.table.email
                ));
                skipped_users.push(name.clone());
                continue;
            }
            None => {
                let description = format!("create user {name}{}", if with_key { ", with an access key" } else { "" });
                let change = AccountChange::CreateUser { name: name.clone(), with_key };
                account.add(plan, &["users", name.as_str()], &description, key, change);
            }
            // The user's key may have been revoked, so only an operator may create another.
            Some(existing) if with_key && existing.keys.is_empty() => plan.warnings.push(format!(
                "user {name} has no access key. To create one, run `bulkhead user key create {} {name}`.",
                account.table.email
            )),
            Some(_) => {}
        }

        for (policy_name, value) in user.policies.iter() {
            let keys = ["users", name.as_str(), "policies", policy_name.as_str()];
            let policy = read_policy(account, &keys, value)?;
            let current_policy = current.user_policies.get(name).and_then(|policies| policies.get(policy_name));
            if !is_same_policy(&policy, current_policy, key) {
                let description = format!("set policy {policy_name} of user {name}");
                let change = ResourceChange::SetUserPolicy { user: name.clone(), name: policy_name.clone(), policy };
                account.add(plan, &keys, &description, key, AccountChange::Resource(change));
            }
        }
    }

    if !account.table.users.is_empty() {
        let change = AccountChange::RecordUserNames(account.table.users.keys().cloned().collect());
        let position = account.source.position(&["accounts", account.label, "users"]);
        plan.add_unlisted(position, Action::ChangeAccount(key.clone(), change));
    }

    Ok(skipped_users)
}

fn bucket_changes(
    account: &DeclaredAccount<'_>,
    key: &AccountKey,
    name: &str,
    declared: &Bucket,
    current: Option<&BucketSettings>,
    warnings: &mut Vec<String>,
) -> Result<Vec<(String, ResourceChange)>, CliError> {
    let bucket = name.to_owned();
    let wants_lock = declared.object_lock == Some(true);
    let mut changes = Vec::new();
    if current.is_none() {
        let description = format!("create bucket {name}{}", if wants_lock { ", with Object Lock" } else { "" });
        changes.push((description, ResourceChange::CreateBucket { bucket: bucket.clone(), object_lock: wants_lock }));
    }

    let new_bucket = BucketSettings { versioning: wants_lock, object_lock: wants_lock, ..BucketSettings::default() };
    let current = current.unwrap_or(&new_bucket);
    if current.object_lock && (declared.object_lock == Some(false) || declared.versioning == Some(false)) {
        return Err(account.error(&["buckets", name], "the bucket has Object Lock, which cannot be turned off"));
    }

    let enabled = wants_lock || declared.versioning.unwrap_or(current.versioning);
    if enabled != current.versioning {
        let description = format!("{} versioning of bucket {name}", if enabled { "enable" } else { "suspend" });
        changes.push((description, ResourceChange::SetVersioning { bucket: bucket.clone(), enabled }));
    }

    let retention = declared.retention.or(current.retention);
    if wants_lock && (!current.object_lock || retention != current.retention) {
        let subject = if current.object_lock { "set the default retention" } else { "enable Object Lock" };
        changes.push((
            format!("{subject} of bucket {name}"),
            ResourceChange::SetObjectLock { bucket: bucket.clone(), retention },
        ));
    }

    let quota = bucket_quota(account, name, declared, current.quota)?;
    if quota != current.quota {
        let old_text = bucket_quota_text(current.quota);
        let description = format!("set the quota of bucket {name} to {} (was {old_text})", bucket_quota_text(quota));
        changes.push((description, ResourceChange::SetBucketQuota { bucket: bucket.clone(), quota }));
    }

    if let Some(value) = &declared.policy {
        let mut policy = read_policy(account, &["buckets", name, "policy"], value)?;
        if let Some(extended_policy) = with_kept_denials(&policy, current.policy.as_ref(), key) {
            policy = extended_policy;
            warnings.push(format!(
                "bucket {name} keeps Deny statements that are not in the file, because a recovery may have added them. \
                 Add them to the file, or remove them with PutBucketPolicy."
            ));
        }

        if !is_same_policy(&policy, current.policy.as_ref(), key) {
            changes
                .push((format!("set the policy of bucket {name}"), ResourceChange::SetBucketPolicy { bucket, policy }));
        }
    }

    Ok(changes)
}
