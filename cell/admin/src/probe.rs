//! `POST /admin/v1/probe`: creates the account and the bucket for [`probe`]s (synthetic requests that check
//! availability) unless they exist, and returns the account's secret access key.

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::{
    command::{Command, Rejection, SetAccount},
    record::{Account, AccountSettingsRecord, RateLimitsRecord},
};
use bulkhead_cell_limits::{PROBE_BYTES_MAX, PROBE_OBJECTS_MAX};
use bulkhead_cell_ops::create_bucket::NO_CLAIM;
use bulkhead_model::{
    AccountId,
    api::{cell::PlaintextSecretKey, control_plane::ResourceAmounts},
    probe,
};

pub(super) async fn create_probe_account(admin: AdminState) -> Result<PlaintextSecretKey, AdminError> {
    let account = AccountId::PROBE;
    let key = probe::access_key_id();
    let name = probe::bucket_name(&admin.properties.cell);
    let secret = admin.cell_key.derive_user_key_secret(&key);

    if admin.index.local_view().bucket(&name)?.is_none() {
        let credential = admin.cell_key.encrypt_secret(&admin.env.rng, account, &key, &secret);
        let bytes_max = Some(PROBE_BYTES_MAX);
        let objects_max = Some(PROBE_OBJECTS_MAX);
        let desired_state = SetAccount {
            account,
            may_create: true,
            record: Account { display_name: "probes".into(), email: String::new(), epoch: probe::EPOCH },
            limits: RateLimitsRecord::default(),
            settings: AccountSettingsRecord {
                bytes_max,
                objects_max,
                reserved_capacity: Some(ResourceAmounts::default()),
                version: 1,
                ..AccountSettingsRecord::default()
            },
            new_key: Some((key.clone(), credential)),
            deleted_keys: Vec::new(),
        };

        admin.execute(Command::SetAccount(Box::new(desired_state))).await?;
        let create =
            Command::CreateBucket { name, owner: account, claim: NO_CLAIM, location: None, changes: Vec::new() };
        match admin.execute(create).await {
            Ok(_) | Err(AdminError::Rejected(Rejection::BucketAlreadyOwnedByYou)) => {}
            Err(error) => return Err(error),
        }
    }

    // The secret changes with the cell key.
    let stored = admin.index.linearizable_view(admin.deadline()).await?.credential(&key)?;
    if stored.is_some_and(|stored| admin.cell_key.decrypt_secret(&key, &stored).as_ref() != Ok(&secret)) {
        let credential = admin.cell_key.encrypt_secret(&admin.env.rng, account, &key, &secret);
        admin.execute(Command::PutCredential { key, credential }).await?;
    }

    Ok(PlaintextSecretKey { secret_access_key: secret })
}
