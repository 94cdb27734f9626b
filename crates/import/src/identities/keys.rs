//! Decides which access keys the account should have: one for each user, one for each service account, and the root
//! key.

use super::{
    Identities,
    items::{self, is_recorded, key_subject},
    merge::{KeptChange, Secret, SecretState},
    state::{Key, Marks, State},
    translate::Owner,
};
use crate::{
    Dialect, Findings, Result, Source, limits,
    minio_export::{IamExport, ServiceAccount},
    operator::Operator,
    policy_translation::{self, SOURCE_IP_WARNING, mentions},
};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    api::{
        custom_keys::{CustomKey, KeyOutcome, SecretAccessKey, SetKey},
        declarations::{Decision, Merge},
        import::KEY_ID_PREFIX,
    },
    error_text::is_revoked_secret,
};
use bulkhead_policy::{minio::DISABLED_POLICY, parse_date};
use std::collections::BTreeMap;

const ID_TAKEN: &str = "a key with this id exists, and was not imported from this source. Delete that key, or give the \
    application a new one";
const OTHER_OWNER: &str = "is disabled, because it belongs to another user in the source than here. Delete it with \
    `bulkhead key delete`, and give it a new secret in the source";

pub fn translate(
    export: &IamExport,
    owners: &BTreeMap<String, Owner>,
    marks: &Marks,
    source: &Source,
    dialect: Dialect,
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
            owner => service_account_key(id, account, owner, dialect, findings),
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
    dialect: Dialect,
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
    match policy_translation::translate(policy, dialect, username, limits::KEY_POLICY_BYTES_MAX) {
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

/// Adds the imported keys to `current`. `record` has those whose description has lost its mark.
pub fn read(all_keys: &[CustomKey], marks: &Marks, record: &Merge, current: &mut State) {
    for key in all_keys {
        if marks.owns_key(key) || is_recorded(record, &key_subject(&key.access_key_id)) {
            let request = key.clone().into_request();
            current.keys.insert(key.access_key_id.clone(), Key { request, is_disabled: key.disabled });
        }
    }
}

impl<O: Operator> Identities<'_, O> {
    /// Removes the keys from `desired` whose ids belong to someone else.
    pub(super) async fn skip_taken_ids(&self, current: &State, desired: &mut State) -> Result<()> {
        for (id, key) in desired.keys.clone() {
            let reason = match current.keys.get(&id) {
                Some(old) if old.request.user != key.request.user => OTHER_OWNER,
                None if self.operator.key_exists(&id).await? => ID_TAKEN,
                Some(_) | None => continue,
            };
            self.findings.skipped(key_subject(&id), reason);
            desired.keys.remove(&id);
        }
        Ok(())
    }

    pub(super) async fn read_secrets(&self, current: &State, desired: &State) -> Result<BTreeMap<AccessKeyId, Secret>> {
        let mut secrets = BTreeMap::new();
        for (id, key) in &desired.keys {
            let secret = key.request.secret_access_key.as_ref().expect("every key of the source has a secret");
            let state = self.secret_state(id, current.keys.get(id).map(|old| old.request.clone()), secret).await?;
            secrets.insert(id.clone(), Secret { digest: self.operator.secret_digest(id, secret), state });
        }
        Ok(secrets)
    }

    /// Secrets cannot be read, but a dry run shows whether one would change. `existing` leaves the key as it is.
    async fn secret_state(
        &self,
        id: &AccessKeyId,
        existing: Option<SetKey>,
        secret: &SecretAccessKey,
    ) -> Result<SecretState> {
        let is_new = existing.is_none();
        let request = SetKey {
            access_key_id: Some(id.clone()),
            secret_access_key: Some(secret.clone()),
            dry_run: true,
            ..existing.unwrap_or_default()
        };

        match self.operator.set_key(&request).await {
            Ok(KeyOutcome::Unchanged) => Ok(SecretState::Current),
            Ok(KeyOutcome::Created | KeyOutcome::Changed) => Ok(SecretState::Unused),
            Err(error) if is_revoked_secret(&error.to_string()) => Ok(SecretState::Revoked),
            // The creation checks the secret again, and its error concerns only this key.
            Err(_) if is_new => Ok(SecretState::Unused),
            Err(error) => Err(error),
        }
    }

    /// Returns the request that creates MinIO's root key, if it is needed. That key has no mark, so it is never changed
    /// or deleted: the operator changes MinIO's root password during the cutover, while applications keep the old one.
    pub(super) async fn missing_root_key(
        &self,
        export: &IamExport,
        all_keys: &[CustomKey],
        merge: &mut Merge,
        kept: &mut Vec<KeptChange>,
    ) -> Result<Option<SetKey>> {
        let endpoint = self.source.endpoint();
        if root_name(export, &endpoint.access_key_id) != Some(&endpoint.access_key_id) {
            let message = "is not imported, because MinIO does not export it. If applications use it, import with the \
                root credentials";
            self.findings.skipped("root key", message);
            return Ok(None);
        }

        let subject = format!("key {}", endpoint.access_key_id);
        let secret = SecretAccessKey(endpoint.secret_access_key.clone());
        let mut request = SetKey {
            secret_access_key: Some(secret.clone()),
            description: Some("MinIO's root key".to_owned()),
            ..SetKey::default()
        };
        let id = set_id(&mut request, &endpoint.access_key_id);
        let Ok(id) = id.map_err(|reason| self.findings.skipped(&subject, reason)) else { return Ok(None) };

        let item = items::root_key(&id);
        if let Some(existing) = all_keys.iter().find(|key| key.access_key_id == id && key.user.is_none()) {
            merge.settle(&item, Some(items::EXISTS));
            if self.secret_state(&id, Some(existing.clone().into_request()), &secret).await? != SecretState::Current {
                self.findings.warning(&subject, "keeps its secret, which is not MinIO's current root password");
            }
            if existing.disabled {
                kept.push(KeptChange { subject, description: "is disabled here".into(), allows_no_more: true });
            }
        } else if self.operator.key_exists(&id).await? {
            self.findings.skipped(subject, ID_TAKEN);
        } else if self.secret_state(&id, None, &secret).await? != SecretState::Revoked
            && merge.decide(&item, items::EXISTS, false) == Decision::Apply
        {
            return Ok(Some(request));
        } else {
            kept.push(KeptChange { subject, description: "does not exist here".into(), allows_no_more: true });
        }
        Ok(None)
    }
}
