//! Loads and saves the records of a [declaration](bulkhead_model::api::declarations).

use crate::{
    CliError, Connection,
    endpoints::{
        accounts::SET_DECLARED_KEY_STATUS,
        declarations::{SET_STATUS, SHOW, UPDATE},
    },
    limits::SECRET_DIGEST_MEMORY_KIB,
};
use argon2::{Algorithm, Argon2, Block, Params, Version};
use bulkhead_api::limits::{ITEM_UPDATES_PER_REQUEST, REPORTED_DIFFERENCES_MAX};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{
        custom_keys::{DeclaredKeyStatus, SecretAccessKey},
        declarations::{AppliedItems, DeclarationStatus, ItemUpdates, Merge, UpdateAppliedItems, in_progress},
    },
    error_text::is_revoked_secret,
};

/// The records of one declaration. In each method, an `account` of `None` selects the record for the fleet itself.
#[derive(Debug, Clone)]
pub struct Declaration {
    name: String,
    /// A record that also receives every update, because the same declaration can be applied under that name.
    shared_name: Option<String>,
    /// A record that only receives every update.
    copy_name: Option<String>,
}

impl Declaration {
    /// A name has up to 64 letters, digits and hyphens.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), shared_name: None, copy_name: None }
    }

    /// The fleet file, as `bulkhead apply` applies it.
    pub fn fleet_file() -> Self {
        Self::new("fleet-file")
    }

    /// The fleet file that a server or a pod applies whenever it starts. It has its own record, so that a restart does
    /// not undo what `bulkhead apply` has changed.
    pub fn unattended_fleet_file() -> Self {
        Self { shared_name: Some(Self::fleet_file().name), ..Self::new("unattended-fleet-file") }
    }

    /// The fleet file of a server, as `bulkhead apply` applies it. The server then owns what this run grants.
    pub fn servers_fleet_file() -> Self {
        Self { copy_name: Some(Self::unattended_fleet_file().name), ..Self::fleet_file() }
    }

    /// # Errors
    /// Fails if a call to the control plane fails. The same applies to the following methods.
    pub async fn load(
        &self,
        api: &Connection,
        account: Option<AccountId>,
        should_overwrite: bool,
    ) -> Result<Merge, CliError> {
        let mut applied = fetch(api, &self.name, account).await?;
        let should_overwrite = should_overwrite && applied.is_writable;
        let Some(shared_name) = &self.shared_name else { return Ok(Merge::new(applied, should_overwrite)) };

        // Overwriting also takes away what was granted under the other name.
        let shared_items = fetch(api, shared_name, account).await?.items;
        for (item, value) in shared_items.iter().filter(|_| should_overwrite) {
            applied.items.entry(item.clone()).or_insert_with(|| value.clone());
        }
        Ok(Merge::new(applied, should_overwrite).with_newer_record(shared_items))
    }

    /// Saves updates. Even without any, the record counts as known afterwards.
    pub async fn save(
        &self,
        api: &Connection,
        account: Option<AccountId>,
        updates: &ItemUpdates,
    ) -> Result<(), CliError> {
        for name in self.shared_name.iter().chain(&self.copy_name).chain([&self.name]) {
            let mut remaining = updates.clone().into_iter().peekable();
            let mut has_more = true;
            while has_more {
                let updates = remaining.by_ref().take(ITEM_UPDATES_PER_REQUEST).collect();
                has_more = remaining.peek().is_some();
                let endpoint = UPDATE.with_ids(name).with_query("account", account);
                api.call_with_body(endpoint, &UpdateAppliedItems { updates, has_more }).await?;
            }
        }
        Ok(())
    }

    /// Makes a change, and records its items before and after it.
    pub async fn record_change(
        &self,
        api: &Connection,
        account: Option<AccountId>,
        updates: &ItemUpdates,
        change: impl Future<Output = Result<(), CliError>>,
    ) -> Result<(), CliError> {
        if updates.is_empty() {
            return change.await;
        }

        self.save(api, account, &in_progress(updates)).await?;
        change.await?;
        self.save(api, account, updates).await
    }

    /// Sets what `bulkhead health` reports about the declaration. The default status reports nothing. Does
    /// nothing while the record is not writable.
    pub async fn set_status(
        &self,
        api: &Connection,
        account: Option<AccountId>,
        mut status: DeclarationStatus,
    ) -> Result<(), CliError> {
        // The report only counts the others.
        status.differences.iter_mut().skip(REPORTED_DIFFERENCES_MAX).for_each(String::clear);
        if fetch(api, &self.name, account).await?.is_writable {
            api.call_with_body(SET_STATUS.with_ids(&self.name).with_query("account", account), &status).await?;
        }
        Ok(())
    }
}

/// During an upgrade, the control plane may not have the endpoint yet. The record is then neither known nor writable.
async fn fetch(api: &Connection, name: &str, account: Option<AccountId>) -> Result<AppliedItems, CliError> {
    Ok(api.call_optional(SHOW.with_ids(&name).with_query("account", account)).await?.unwrap_or_default())
}

/// Disables or enables a key for a declaration. Returns false if it stays disabled, because somebody has also disabled
/// it by hand.
///
/// # Errors
/// Fails if the key does not exist, or if its cell cannot be reached.
pub async fn set_key_disabled(
    api: &Connection,
    account: AccountId,
    id: &AccessKeyId,
    disabled: bool,
) -> Result<bool, CliError> {
    let status = DeclaredKeyStatus { access_key_id: id.clone(), disabled };
    match api.call_with_body(SET_DECLARED_KEY_STATUS.with_ids(&account), &status).await {
        Err(error) if is_revoked_secret(&error.to_string()) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Returns the value under which the secret of an access key is recorded. It is a password hash, because people choose
/// some secrets.
pub fn secret_digest(id: &AccessKeyId, secret: &SecretAccessKey) -> String {
    let mut digest = [0; 16];
    let params = Params::new(SECRET_DIGEST_MEMORY_KIB, 1, 1, Some(digest.len())).expect("valid parameters");
    let memory = vec![Block::new(); params.block_count()];
    let salt = format!("declared secret of {id}");
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into_with_memory(secret.0.as_bytes(), salt.as_bytes(), &mut digest, memory)
        .expect("the salt is long enough");
    hex::encode(digest)
}
