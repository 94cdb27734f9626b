//! Creates, changes and deletes [custom keys](bulkhead_model::api::custom_keys), for operators and for tenants.
//!
//! Call these methods within [`commit_edit`](super::commit_edit), which claims the ids at the control plane. They do
//! not evaluate the caller's policies, so a tenant's request must be authorised first. They do prevent a restricted or
//! expiring key from obtaining a less limited one.

use super::{IdentityEdit, IdentityError, policies::check_identity_policy, secret_history::SecretEvent};
use crate::{Caller, NodeContext, OpError, control_plane_client::ClaimError};
use bulkhead_cell_index::{
    cell_key::CellKey,
    identity::{AccountConfigChange, CustomKeyDetails, IdentityKind, UserAccessKey},
    view::IndexView,
};
use bulkhead_cell_limits::{CUSTOM_KEYS_PER_ACCOUNT_MAX, CUSTOM_KEYS_PER_USER_MAX};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{
        custom_keys::{ClaimKeyId, CustomKey, KeyOutcome, SavedKey, SecretAccessKey, SetKey},
        import,
    },
};

/// On whose behalf a custom key is changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyManager {
    Operator,
    /// A tenant cannot change the root keys that an operator has given to the account. It can choose ids only if one of
    /// those keys has a chosen id, because all accounts share one namespace of ids.
    Tenant,
}

/// Returns the custom keys of an account, ordered by id.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn list(view: &IndexView, account: AccountId) -> Result<Vec<CustomKey>, OpError> {
    let records = view.user_access_keys(account)?.into_iter().filter(|(_, record)| record.custom.is_some());
    let mut keys: Vec<_> = records.map(|(stored_id, record)| describe(account, stored_id, &record)).collect();
    keys.sort_unstable_by(|a, b| a.access_key_id.cmp(&b.access_key_id));
    Ok(keys)
}

fn describe(account: AccountId, stored_id: AccessKeyId, record: &UserAccessKey) -> CustomKey {
    let details = record.custom.as_deref();
    CustomKey {
        account_id: account,
        access_key_id: record.public_id(&stored_id).clone(),
        stored_id,
        user: record.owner().map(str::to_owned),
        created_at: record.created_at,
        disabled: !record.is_active,
        expires_at: record.expires_at,
        policy: details.and_then(|details| details.policy.clone()),
        name: details.and_then(|details| details.name.clone()),
        description: details.and_then(|details| details.description.clone()),
    }
}

pub(super) async fn claim_id(node: &NodeContext, caller: &Caller, id: AccessKeyId) -> Result<(), OpError> {
    let request = ClaimKeyId { account: caller.account, access_key_id: id };
    let claim = async {
        node.control_plane_client.claim_key_id(&request, caller.deadline).await.map_err(|error| match error {
            ClaimError::NameTaken => already_exists(&request.access_key_id),
            ClaimError::Invalid(reason) => invalid(format!("The access key id cannot be registered: {reason}.")),
            ClaimError::Unavailable(reason) => {
                OpError::NotExecuted(format!("the access key id cannot be registered now: {reason}"))
            }
        })
    };
    caller.release_admission_permit();
    caller.await_input_before_commit(claim).await
}

fn already_exists(id: &AccessKeyId) -> OpError {
    IdentityError::AlreadyExists(format!("Access Key with id {id}")).into()
}

fn invalid(message: String) -> OpError {
    IdentityError::Invalid(message).into()
}

fn is_operators_root_key(key: &UserAccessKey) -> bool {
    key.owner().is_none() && key.custom.as_ref().is_some_and(|custom| custom.is_from_operator)
}

/// Whether the key may [import buckets](import).
pub fn is_import_key(key: &UserAccessKey) -> bool {
    is_operators_root_key(key)
        && key.custom.as_ref().is_some_and(|custom| custom.id.as_str().starts_with(import::KEY_ID_PREFIX))
}

/// Whether the key is a root key that only an operator may change. An operator also creates the service accounts that
/// are imported from MinIO, but they belong to the tenant.
pub fn is_managed_by_operator(key: &UserAccessKey) -> bool {
    let description = key.custom.as_ref().and_then(|custom| custom.description.as_deref());
    is_operators_root_key(key) && !description.is_some_and(import::has_key_mark)
}

fn check_may_change(key: &UserAccessKey, manager: KeyManager) -> Result<(), OpError> {
    if manager == KeyManager::Tenant && is_managed_by_operator(key) {
        let message = "This root key was created by an operator, and is managed with `bulkhead key`.";
        return Err(OpError::AccessDenied(Some(message.into())));
    }
    Ok(())
}

impl IdentityEdit<'_> {
    /// Returns the account's custom key with this id.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn custom_key(&self, id: &str) -> Result<Option<CustomKey>, OpError> {
        Ok(self.custom_key_record(id)?.map(|(stored_id, record)| describe(self.account, stored_id, &record)))
    }

    fn custom_key_record(&self, id: &str) -> Result<Option<(AccessKeyId, UserAccessKey)>, OpError> {
        let Some(stored_id) = self.stored_key_id(id)? else { return Ok(None) };
        let record = self.view.user_access_key(&stored_id)?.filter(|record| record.custom.is_some());
        Ok(record.map(|record| (stored_id, record)))
    }

    /// Enables or disables a custom key, or deletes it if `is_active` is `None`.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, or with `AccessDenied` if the key is not for `manager` to change.
    pub fn set_active_or_delete_custom_key(
        &mut self,
        id: &str,
        is_active: Option<bool>,
        manager: KeyManager,
    ) -> Result<(), OpError> {
        match self.custom_key_record(id)? {
            Some((stored_id, record)) => {
                check_may_change(&record, manager)?;
                self.set_active_or_delete_stored_key(stored_id, record, is_active)
            }
            None if self.was_already_executed && is_active.is_none() => Ok(()),
            None => Err(IdentityError::NoSuchEntity(format!("Access Key with id {id}")).into()),
        }
    }

    /// Creates or changes a custom key. Its user may have been created earlier in the same edit. A new secret, policy
    /// or expiry time ends all sessions that were obtained with the key.
    ///
    /// # Errors
    /// Fails with `AlreadyExists` if the id belongs to another owner, or if the key differs and `request.replace` is
    /// not set. Also fails with `NoSuchEntity`, `Invalid`, `MalformedPolicy`, `LimitExceeded` or `AccessDenied`.
    pub fn set_custom_key(
        &mut self,
        request: &SetKey,
        manager: KeyManager,
        cell_key: &CellKey,
    ) -> Result<SavedKey, OpError> {
        self.reject_if_key_policy("create or change access keys")?;
        request.validate().map_err(invalid)?;
        request.policy.as_deref().map_or(Ok(()), |policy| check_identity_policy(policy, self.data_format))?;

        // Derive the stored id from the request id, so that every retry creates the same key.
        let number = u64::try_from(self.request_id >> 64).unwrap_or_default();
        let new_stored_id =
            AccessKeyId::for_user(self.account, number.wrapping_add(self.key_ids_to_claim.len() as u64));
        let generated_secret = self.secret_for_new_key(&new_stored_id, cell_key)?;
        let chosen_secret = request.secret_access_key.as_ref().map(|secret| secret.0.clone());
        let id = request.access_key_id.clone().unwrap_or_else(|| new_stored_id.clone());
        let existing = self.custom_key_record(id.as_str())?.filter(|(old_id, old)| *old.public_id(old_id) == id);
        let present_secret = existing.as_ref().map(|(old_id, _)| self.secret_of(old_id, cell_key)).transpose()?;
        if let Some(secret) = chosen_secret.as_ref().filter(|_| chosen_secret != present_secret) {
            self.check_new_secret(secret, request.is_declared, cell_key)?;
        }

        let mut record = self.new_custom_key_record(request, id.clone(), manager)?;
        let mut stored_id = new_stored_id;
        let mut replaced_id = None;
        let (secret, outcome) = match existing.zip(present_secret.clone()) {
            None => {
                self.check_may_create(request, &record, manager)?;
                record.expires_at = self.limit_to_caller_expiry(record.expires_at);
                (chosen_secret.unwrap_or_else(|| generated_secret.clone()), KeyOutcome::Created)
            }
            Some(((old_id, old), old_secret)) if old_id == stored_id => {
                // An earlier attempt of this request has stored the key.
                record = old;
                let outcome = if request.replace { KeyOutcome::Changed } else { KeyOutcome::Created };
                (old_secret, outcome)
            }
            Some(((old_id, old), old_secret)) => {
                if !old.user.eq_ignore_ascii_case(&record.user) {
                    return Err(already_exists(&id));
                }
                check_may_change(&old, manager)?;

                let default_secret = if request.generate_secret { &generated_secret } else { &old_secret };
                let secret = chosen_secret.unwrap_or_else(|| default_secret.clone());
                let old_policy = old.custom.as_ref().and_then(|custom| custom.policy.as_ref());
                record.is_active = old.is_active;
                if secret == old_secret && old_policy == request.policy.as_ref() && old.expires_at == record.expires_at
                {
                    keep_origin(&mut record, &old);
                    stored_id = old_id;
                } else {
                    self.check_may_replace(&record, &old)?;
                    replaced_id = Some(old_id);
                    if let Some(details) = &mut record.custom {
                        details.has_inherited_secret = secret == old_secret;
                    }
                }

                let is_unchanged = replaced_id.is_none() && record == old;
                if !is_unchanged && !request.replace {
                    return Err(already_exists(&id));
                }
                (secret, if is_unchanged { KeyOutcome::Unchanged } else { KeyOutcome::Changed })
            }
        };

        let key = describe(self.account, stored_id.clone(), &record);
        if request.dry_run {
            return Ok(SavedKey { key, outcome, secret_access_key: None });
        }

        // Claim the id even if nothing changes, which also repairs a missing claim.
        self.key_ids_to_claim.push(id);
        if outcome != KeyOutcome::Unchanged {
            self.unrevoked_keys.extend(replaced_id.iter().chain([&stored_id]).cloned());
            self.changes.extend(replaced_id.map(|key_id| AccountConfigChange::AccessKey { key_id, value: None }));
            let credential = cell_key.encrypt_secret(self.rng, self.account, &stored_id, &secret);
            self.changes.push(AccountConfigChange::AccessKey { key_id: stored_id, value: Some((credential, record)) });
            request.policy.as_deref().map_or(Ok(()), |policy| self.record_session_policy(policy))?;
            self.record_change_of_secret(request, manager, &key, present_secret.as_deref(), &secret, cell_key)?;
        }

        let secret_access_key = (secret == generated_secret).then_some(SecretAccessKey(secret));
        Ok(SavedKey { key, outcome, secret_access_key })
    }

    fn record_change_of_secret(
        &mut self,
        request: &SetKey,
        manager: KeyManager,
        key: &CustomKey,
        old_secret: Option<&str>,
        new_secret: &str,
        cell_key: &CellKey,
    ) -> Result<(), OpError> {
        // Tenants can generate any number of secrets, which would fill the history.
        let is_recorded = manager == KeyManager::Operator || request.secret_access_key.is_some();
        for secret in old_secret.into_iter().chain([new_secret]).filter(|_| is_recorded) {
            self.record_secret(SecretEvent::Used, secret, cell_key)?;
            if request.is_declared {
                self.record_secret(SecretEvent::Declared, secret, cell_key)?;
            }
        }

        // The secret of a disabled key was revoked before a declaration replaced it.
        let is_withdrawn = |old_secret: &&str| *old_secret != new_secret && (!request.is_declared || key.disabled);
        old_secret.filter(is_withdrawn).map_or(Ok(()), |old_secret| self.record_withdrawal(old_secret, cell_key))
    }

    /// Returns the details that make `record` a custom key with a generated id.
    pub(super) fn details_for_generated_key(
        &self,
        id: &AccessKeyId,
        record: &UserAccessKey,
    ) -> Result<Option<Box<CustomKeyDetails>>, OpError> {
        let request = SetKey::default();
        if !self.was_already_executed {
            self.check_may_create(&request, record, KeyManager::Tenant)?;
        }
        Ok(self.new_custom_key_record(&request, id.clone(), KeyManager::Tenant)?.custom)
    }

    fn new_custom_key_record(
        &self,
        request: &SetKey,
        id: AccessKeyId,
        manager: KeyManager,
    ) -> Result<UserAccessKey, OpError> {
        let details = CustomKeyDetails {
            id,
            policy: request.policy.clone(),
            name: request.name.clone(),
            description: request.description.clone(),
            is_from_operator: manager == KeyManager::Operator,
            has_inherited_secret: false,
        };
        Ok(UserAccessKey {
            user: request.user.as_deref().map(|user| self.stored_user_name(user)).transpose()?.unwrap_or_default(),
            created_at: self.now,
            is_active: true,
            expires_at: request.expires_at,
            custom: Some(Box::new(details)),
        })
    }

    /// Returns the name, in its original case, of a user who exists or is created by this edit.
    fn stored_user_name(&self, user: &str) -> Result<String, OpError> {
        for change in &self.changes {
            if let AccountConfigChange::Identity { kind: IdentityKind::User, name, identity: Some(_) } = change
                && name.eq_ignore_ascii_case(user)
            {
                return Ok(name.clone());
            }
        }
        Ok(self.identity(IdentityKind::User, user)?.name)
    }

    pub(super) fn secret_of(&self, stored_id: &AccessKeyId, cell_key: &CellKey) -> Result<String, OpError> {
        let credential = self.view.credential(stored_id)?;
        let secret = credential.and_then(|credential| cell_key.decrypt_secret(stored_id, &credential).ok());
        secret.ok_or_else(|| OpError::Internal(format!("the secret of access key {stored_id} cannot be decrypted")))
    }

    fn check_may_create(&self, request: &SetKey, record: &UserAccessKey, manager: KeyManager) -> Result<(), OpError> {
        self.check_not_expired(record)?;
        let mut keys = self.view.user_access_keys(self.account)?;
        keys.retain(|(_, key)| key.custom.is_some());

        if let Some(id) = &request.access_key_id {
            let is_import_key_id = id.as_str().starts_with(import::KEY_ID_PREFIX);
            if id.is_reserved() || (is_import_key_id && manager == KeyManager::Tenant) {
                return Err(invalid(format!("The access key id {id} has a form that is reserved. Choose another.")));
            }

            let may_choose_ids = manager == KeyManager::Operator
                || keys
                    .iter()
                    .filter(|(_, key)| !is_import_key(key))
                    .any(|(stored_id, key)| is_operators_root_key(key) && !key.public_id(stored_id).is_reserved());
            if !may_choose_ids {
                let message = "This account cannot choose access key ids. Omit the id, or ask an operator for a root \
                    key with a chosen id.";
                return Err(OpError::AccessDenied(Some(message.into())));
            }
        }

        let owner_key_count = keys.iter().filter(|(_, key)| key.user.eq_ignore_ascii_case(&record.user)).count();
        if record.owner().is_some() && owner_key_count >= CUSTOM_KEYS_PER_USER_MAX {
            return Err(
                IdentityError::LimitExceeded { quota: "CustomKeysPerUser", max: CUSTOM_KEYS_PER_USER_MAX }.into()
            );
        }
        if keys.len() >= CUSTOM_KEYS_PER_ACCOUNT_MAX {
            let max = CUSTOM_KEYS_PER_ACCOUNT_MAX;
            return Err(IdentityError::LimitExceeded { quota: "CustomKeysPerAccount", max }.into());
        }
        Ok(())
    }

    fn check_may_replace(&self, record: &UserAccessKey, old: &UserAccessKey) -> Result<(), OpError> {
        if self.limit_to_caller_expiry(record.expires_at) != record.expires_at {
            let message = "An access key that expires cannot change a key that would remain valid for longer.";
            return Err(OpError::AccessDenied(Some(message.into())));
        }
        if record.expires_at == old.expires_at { Ok(()) } else { self.check_not_expired(record) }
    }

    fn check_not_expired(&self, record: &UserAccessKey) -> Result<(), OpError> {
        if record.expires_at.is_some_and(|expires_at| expires_at <= self.now) {
            return Err(invalid("The expiry time of the access key is in the past.".into()));
        }
        Ok(())
    }
}

/// Copies from `old` when, how and by whom the key was created.
fn keep_origin(record: &mut UserAccessKey, old: &UserAccessKey) {
    record.created_at = old.created_at;
    if let Some((new_details, old_details)) = record.custom.as_mut().zip(old.custom.as_ref()) {
        // An imported key must stay the tenant's if the tenant removes the mark from its description.
        let is_taken_over = !new_details.is_from_operator && is_operators_root_key(old) && !is_managed_by_operator(old);
        new_details.is_from_operator = old_details.is_from_operator && !is_taken_over;
        new_details.has_inherited_secret = old_details.has_inherited_secret;
    }
}
