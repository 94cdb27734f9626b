//! Admin calls with which the control plane manages accounts and their access keys. The control plane sends an
//! account's complete desired state as one document.

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::{
    command::{Command, SetAccount},
    queue,
    record::{Account, AccountSettingsRecord, Credential, RateLimitsRecord},
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits,
    api::{
        cell::{AccountDocument, AccountUsage, PlaintextSecretKey},
        control_plane::{AccountState, Quota},
    },
};

pub(super) async fn put_desired_state(
    admin: AdminState,
    account: AccountId,
    document: AccountDocument,
) -> Result<(), AdminError> {
    crate::secrets::prepare_for_new_account(&admin).await?;
    admin.execute(to_set_account_command(&admin, account, document)?.into()).await?;
    Ok(())
}

pub(super) fn to_set_account_command(
    admin: &AdminState,
    account: AccountId,
    document: AccountDocument,
) -> Result<SetAccount, AdminError> {
    let limits = validate_limits(document.limits, document.version.limits)?;
    let settings = to_settings(&document);
    let AccountDocument { state, display_name, email, epoch, new_key, deleted_keys, .. } = document;
    let new_key = new_key
        .map(|key| encrypt_credential(admin, account, &key.id, &key.secret).map(|credential| (key.id, credential)));
    let may_create = state == AccountState::Creating;
    let record = Account { display_name, email, epoch };
    Ok(SetAccount { account, may_create, record, limits, settings, new_key: new_key.transpose()?, deleted_keys })
}

pub(super) async fn get_usage(admin: AdminState, account: AccountId) -> Result<AccountUsage, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    let record = view.account(account)?.ok_or(AdminError::NoSuchAccount)?;
    let totals = view.account_totals(account)?;
    let RateLimitsRecord { limits, version } = view.account_rate_limits(account)?;

    Ok(AccountUsage {
        account,
        display_name: record.display_name,
        epoch: record.epoch,
        buckets: totals.bucket_count,
        objects: totals.usage.objects,
        bytes: totals.usage.bytes,
        limits: limits.with_defaults(&admin.default_account_limits),
        limits_version: version,
        messages: queue::usage::queued_message_count(view.reader(), account)?,
    })
}

pub(super) async fn delete(admin: AdminState, account: AccountId) -> Result<(), AdminError> {
    admin.execute(Command::DeleteAccount { account }).await?;
    Ok(())
}

/// Encrypts the secret before it is stored.
pub(super) async fn put_access_key(
    admin: AdminState,
    (account, key): (AccountId, String),
    request: PlaintextSecretKey,
) -> Result<(), AdminError> {
    let key = parse_generated_key_id(&key)?;
    let credential = encrypt_credential(&admin, account, &key, &request)?;
    admin.execute(Command::PutCredential { key, credential }).await?;
    Ok(())
}

pub(super) async fn delete_access_key(
    admin: AdminState,
    (account, key): (AccountId, String),
) -> Result<(), AdminError> {
    let key = parse_generated_key_id(&key)?;
    admin.execute(Command::DeleteCredential { key, account }).await?;
    Ok(())
}

/// Parses the id of a root key that the control plane has generated.
fn parse_generated_key_id(text: &str) -> Result<AccessKeyId, AdminError> {
    let invalid = || AdminError::InvalidRequest("the access key id must have 20 characters from A-Z and 0-9".into());
    text.parse().ok().filter(AccessKeyId::has_standard_form).ok_or_else(invalid)
}

pub(super) fn validate_limits(limits: AccountLimits, version: u64) -> Result<RateLimitsRecord, AdminError> {
    limits.validate().map_err(|error| AdminError::InvalidRequest(error.to_string()))?;
    Ok(RateLimitsRecord { limits, version })
}

fn to_settings(document: &AccountDocument) -> AccountSettingsRecord {
    let Quota { bytes, objects, buckets } = document.quota;
    AccountSettingsRecord {
        bytes_max: bytes,
        objects_max: objects,
        buckets_max: buckets,
        is_suspended: document.is_suspended(),
        disabled_keys: document.disabled_keys.clone(),
        version: document.version.settings,
        reserved_capacity: Some(document.reserved),
    }
}

fn encrypt_credential(
    admin: &AdminState,
    account: AccountId,
    key: &AccessKeyId,
    request: &PlaintextSecretKey,
) -> Result<Credential, AdminError> {
    if request.secret_access_key.is_empty() {
        return Err(AdminError::InvalidRequest("secret_access_key is empty".into()));
    }
    Ok(admin.cell_key.encrypt_secret(&admin.env.rng, account, key, &request.secret_access_key))
}
