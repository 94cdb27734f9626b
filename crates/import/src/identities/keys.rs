//! Decides which access keys the account should have: one for each user, one for each service account, and the root
//! key.

use super::{
    Identities, Operator,
    state::{Key, Marks, State},
    translate::Owner,
};
use crate::{
    Findings, Result, Source, limits,
    minio_export::{IamExport, ServiceAccount},
    policy_translation::{self, SOURCE_IP_WARNING, mentions},
};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    api::{
        custom_keys::{CustomKey, KeyOutcome, SecretAccessKey, SetKey},
        import::KEY_ID_PREFIX,
    },
};
use bulkhead_policy::{minio::DISABLED_POLICY, parse_date};
use std::collections::BTreeMap;

const ID_TAKEN: &str = "a key with this id exists, and was not imported from this source. Delete that key, or give the \
    application a new one";

pub fn translate(
    export: &IamExport,
    owners: &BTreeMap<String, Owner>,
    marks: &Marks,
    source: &Source,
    findings: &Findings,
) -> BTreeMap<AccessKeyId, Key> {
    let mut candidates = Vec::new();
    for (id, owner) in owners {
        let user = &export.users[id];
        let request = SetKey {
            user: Some(owner.name.clone()),
            secret_access_key: Some(user.secret_key.clone()),
            ..SetKey::default()
        };
        candidates.push((id, Ok(Key { request, is_disabled: user.status != "enabled" || owner.must_disable_keys })));
    }

    let root_name = root_name(export, &source.endpoint().access_key_id);
    let now = source.env().clock.wall_time();
    for (id, account) in &export.service_accounts {
        let key = match owners.get(&account.parent) {
            _ if is_external(account) => Err("it belongs to an LDAP or OpenID user".to_owned()),
            None if export.users.contains_key(&account.parent) => Err("its user is not imported".to_owned()),
            None if root_name != Some(&account.parent) => Err(format!(
                "its owner {} is not a user. If that is MinIO's root user, import with the root credentials",
                account.parent
            )),
            owner => service_account_key(id, account, owner, findings),
        };

        if !key.as_ref().is_ok_and(|key| key.request.expires_at.is_some_and(|time| time <= now)) {
            candidates.push((id, key));
        }
    }

    let mut keys = BTreeMap::new();
    let mut counts_by_user = BTreeMap::new();
    for (id, key) in candidates {
        let key = key.and_then(|mut key| {
            let description = format!("{} {}", key.request.description.unwrap_or_default(), marks.key_suffix);
            key.request.description = Some(description.trim_start().to_owned());
            key.request.replace = true;
            let id = set_id(&mut key.request, id)?;

            let count = counts_by_user.entry(key.request.user.clone()).or_insert(0);
            *count += usize::from(key.request.user.is_some());
            if *count > limits::KEYS_PER_USER_MAX {
                return Err(format!("a user can have only {} keys", limits::KEYS_PER_USER_MAX));
            }
            Ok((id, key))
        });
        keys.extend(key.map_err(|reason| findings.skipped(format_args!("key {id}"), reason)).ok());
    }
    keys
}

/// Completes a request, and checks that Bulkhead accepts it.
fn set_id(request: &mut SetKey, id: &str) -> Result<AccessKeyId, String> {
    let id = id.parse::<AccessKeyId>().map_err(|error| error.to_string())?;
    if id.is_reserved() || id.as_str().starts_with(KEY_ID_PREFIX) {
        return Err("Bulkhead reserves ids of this form".into());
    }

    request.access_key_id = Some(id.clone());
    request.validate().map(|()| id)
}

/// Returns the name of MinIO's root user, which is not in the export, if the key that made the export reveals it.
fn root_name<'e>(export: &'e IamExport, source_key: &'e str) -> Option<&'e str> {
    let name = match export.service_accounts.get(source_key) {
        Some(account) if is_external(account) => return None,
        Some(account) => &account.parent,
        None => source_key,
    };
    (!export.users.contains_key(name)).then_some(name)
}

fn is_external(account: &ServiceAccount) -> bool {
    ["ldapUser", "ldapUsername", "sub", "iss", "roleArn"].iter().any(|claim| account.claims.get(claim).is_some())
}

/// `owner` is `None` for the root user.
fn service_account_key(
    id: &str,
    account: &ServiceAccount,
    owner: Option<&Owner>,
    findings: &Findings,
) -> Result<Key, String> {
    let non_empty = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let mut key = Key {
        request: SetKey {
            user: owner.map(|owner| owner.name.clone()),
            secret_access_key: Some(account.secret_key.clone()),
            expires_at: account.expiration.as_deref().map(parse_expiry).transpose()?.flatten(),
            name: non_empty(&account.name),
            description: non_empty(&account.description),
            ..SetKey::default()
        },
        is_disabled: !matches!(account.status.as_str(), "on" | "enabled")
            || owner.is_some_and(|owner| owner.must_disable_keys),
    };

    // MinIO ignores a policy that has neither a version nor statements.
    let policy = &account.session_policy;
    if policy["Version"].as_str().is_none_or(str::is_empty) && policy["Statement"].is_null() {
        return Ok(key);
    }

    let subject = format!("key {id}");
    let username = owner.is_none_or(|owner| owner.name != account.parent).then_some(account.parent.as_str());
    match policy_translation::translate(policy, username, limits::KEY_POLICY_BYTES_MAX) {
        Ok(translation) => {
            translation.dropped.iter().for_each(|message| findings.skipped(&subject, message));
            key.request.policy = Some(translation.document);
        }
        Err(reason) => {
            findings.skipped(&subject, format_args!("is disabled because of its policy: {reason}"));
            key.request.policy = Some(DISABLED_POLICY.to_owned());
            key.is_disabled = true;
        }
    }
    if mentions(policy, "aws:sourceip") {
        findings.warning(&subject, SOURCE_IP_WARNING);
    }
    Ok(key)
}

/// MinIO uses the start of 1970 or of the year 1 for a key that does not expire.
fn parse_expiry(text: &str) -> Result<Option<Timestamp>, String> {
    let time = parse_date(text).ok_or_else(|| format!("its expiry time {text:?} is not valid"))?;
    let milliseconds = u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok();
    Ok(milliseconds.filter(|milliseconds| *milliseconds != 0).map(Timestamp))
}

impl<O: Operator> Identities<'_, O> {
    /// Adds the imported keys to `current`, and removes the keys from `desired` whose ids belong to someone else.
    pub(super) async fn read_keys(
        &self,
        all_keys: &[CustomKey],
        marks: &Marks,
        current: &mut State,
        desired: &mut State,
    ) -> Result<()> {
        for key in all_keys.iter().filter(|key| marks.owns_key(key)) {
            let mut request = key.clone().into_request();
            if let Some(Key { request: wanted, .. }) = desired.keys.get(&key.access_key_id)
                && request == (SetKey { secret_access_key: None, ..wanted.clone() })
                && self.is_unchanged(wanted).await?
            {
                request = wanted.clone();
            }
            current.keys.insert(key.access_key_id.clone(), Key { request, is_disabled: key.disabled });
        }

        let new_ids: Vec<_> = desired.keys.keys().filter(|id| !current.keys.contains_key(id)).cloned().collect();
        for id in new_ids {
            if self.operator.key_exists(&id).await? {
                self.findings.skipped(format_args!("key {id}"), ID_TAKEN);
                desired.keys.remove(&id);
            }
        }
        Ok(())
    }

    /// Secrets cannot be read, but a dry run shows whether one would change.
    async fn is_unchanged(&self, request: &SetKey) -> Result<bool> {
        Ok(self.operator.set_key(&SetKey { dry_run: true, ..request.clone() }).await? == KeyOutcome::Unchanged)
    }

    /// Returns the request that creates MinIO's root key, if it is needed. That key has no mark, so it is never changed
    /// or deleted: the operator changes MinIO's root password during the cutover, while applications keep the old one.
    pub(super) async fn missing_root_key(&self, export: &IamExport, all_keys: &[CustomKey]) -> Result<Option<SetKey>> {
        let endpoint = self.source.endpoint();
        if root_name(export, &endpoint.access_key_id) != Some(&endpoint.access_key_id) {
            let message = "is not imported, because MinIO does not export it. If applications use it, import with the \
                root credentials";
            self.findings.skipped("root key", message);
            return Ok(None);
        }

        let subject = format!("key {}", endpoint.access_key_id);
        let mut request = SetKey {
            secret_access_key: Some(SecretAccessKey(endpoint.secret_access_key.clone())),
            description: Some("MinIO's root key".to_owned()),
            ..SetKey::default()
        };
        let id = set_id(&mut request, &endpoint.access_key_id);
        let Ok(id) = id.map_err(|reason| self.findings.skipped(&subject, reason)) else { return Ok(None) };

        if let Some(existing) = all_keys.iter().find(|key| key.access_key_id == id && key.user.is_none()) {
            let request = SetKey { secret_access_key: request.secret_access_key, ..existing.clone().into_request() };
            if !self.is_unchanged(&request).await? {
                self.findings.warning(subject, "keeps its secret, which is not MinIO's current root password");
            }
        } else if self.operator.key_exists(&id).await? {
            self.findings.skipped(subject, ID_TAKEN);
        } else {
            return Ok(Some(request));
        }
        Ok(None)
    }
}
