//! `bulkhead account rekey`: replaces the secrets that a former cell of an account still knows.

use crate::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    endpoints::{accounts, rotation},
    output::render_table,
    prompt::TypedConfirmation,
};
use bulkhead_api::{CreateUserKey, limits::ACCESS_KEYS_PER_ACCOUNT_MAX};
use bulkhead_model::{
    AccessKeyId, AccountId, Timestamp,
    api::{
        control_plane::AccountState,
        custom_keys::{SecretAccessKey, SetKey},
    },
};
use bulkhead_service::Env;
use serde::Serialize;
use std::{collections::BTreeSet, time::Duration};

/// A thief can use an old key to create another one while the command runs, so the keys are listed again.
const PASSES_MAX: usize = 5;
/// How long the nodes may still accept a key that was replaced.
const REVOCATION_DELAY: Duration = Duration::from_secs(1);

const LIMITS: &str = "This cannot undo what a thief has already read or changed. Review the account's users, roles, \
    policies and replication rules.\nIf a fleet file declares any earlier secret, \
    change it there too, because it is now refused.\nThe account key and the KMS keys are unchanged, so a thief who also \
    gets the disks of the account's current cell can decrypt its objects.\n";

#[derive(Default, Serialize)]
struct Outcome {
    keys: Vec<ReplacedKey>,
    /// The reason why the command has stopped early.
    error: Option<String>,
}

#[derive(Serialize)]
struct ReplacedKey {
    user: Option<String>,
    old_access_key_id: AccessKeyId,
    /// Absent if the old key was only deleted: it was disabled, expired, or a root key of a suspended account.
    access_key_id: Option<AccessKeyId>,
    secret_access_key: Option<String>,
}

struct Rekey<'a> {
    api: &'a Connection,
    account: AccountId,
    /// Only an active account can get generated root keys.
    is_active: bool,
    env: Env,
    outcome: Outcome,
    /// The stored ids of the custom keys that this command has set. A key gets another one whenever its secret changes.
    own_stored_ids: BTreeSet<AccessKeyId>,
}

pub async fn run(api: &Connection, account: &AccountRef, confirmation: TypedConfirmation) -> Result<Output, CliError> {
    let account = api.call(accounts::SHOW.with_ids(account)).await?;
    let name = &account.display_name;
    let warning = format!("This replaces all access keys of account {name}. Its applications stop working at once.");
    confirmation.confirm(&warning, name)?;

    // Print the new secrets even after an error, because they cannot be shown again.
    let mut rekey = Rekey {
        api,
        account: account.account_id,
        is_active: account.state == AccountState::Active,
        env: Env::system(),
        outcome: Outcome::default(),
        own_stored_ids: BTreeSet::new(),
    };
    rekey.outcome.error = rekey.replace_all().await.err().map(|error| error.to_string());

    // If a key was replaced more than once, only its last secret works.
    let mut listed_ids = BTreeSet::new();
    rekey.outcome.keys.reverse();
    rekey.outcome.keys.retain(|key| listed_ids.insert(key.old_access_key_id.clone()));
    rekey.outcome.keys.reverse();

    let Outcome { keys, error } = &rekey.outcome;
    let rows = keys.iter().map(|key| {
        [
            key.user.clone().unwrap_or_else(|| "(root)".into()),
            key.old_access_key_id.to_string(),
            key.access_key_id.as_ref().map_or_else(|| "(deleted)".into(), ToString::to_string),
            key.secret_access_key.clone().unwrap_or_else(|| "-".into()),
        ]
    });
    let table = render_table(["USER", "OLD KEY", "NEW KEY", "NEW SECRET"], rows, "No access key was replaced.");
    let conclusion = match error {
        Some(error) => format!("The rekey is incomplete: {error}\nRun the command again.\n"),
        None => format!(
            "Rekeyed {name}. The secrets are shown only once. All sessions and share links have ended.\n{LIMITS}"
        ),
    };
    Ok(Output::new(format!("{table}\n{conclusion}"), &rekey.outcome).with_exit_status(error.is_some().into()))
}

impl Rekey<'_> {
    async fn replace_all(&mut self) -> Result<(), CliError> {
        // This records the present secrets, before the keys lose them.
        self.api.call(rotation::REKEY_ACCOUNT.with_ids(&self.account)).await?;
        for pass in 0..PASSES_MAX {
            let replaced_count = self.outcome.keys.len();
            self.replace_keys().await?;
            if pass > 0 && self.outcome.keys.len() == replaced_count {
                return Ok(());
            }
            // This comes after the keys, with which a thief could start new sessions.
            tokio::time::sleep(REVOCATION_DELAY).await;
            self.api.call(rotation::REKEY_ACCOUNT.with_ids(&self.account)).await?;
        }
        Err(CliError::Failed("someone keeps creating access keys; suspend the account first".into()))
    }

    /// Replaces the keys that this command has neither created nor replaced.
    async fn replace_keys(&mut self) -> Result<(), CliError> {
        let api = self.api;
        let account = self.account;
        let now = self.env.clock.wall_time();
        let has_expired = |expires_at: Option<Timestamp>| expires_at.is_some_and(|time| time <= now);
        let mut handled: BTreeSet<_> = self.outcome.keys.iter().filter_map(|key| key.access_key_id.clone()).collect();

        for key in api.call(accounts::LIST_CUSTOM_KEYS.with_ids(&account)).await? {
            if has_expired(key.expires_at) || self.own_stored_ids.contains(&key.stored_id) {
                continue;
            }

            let request = SetKey { generate_secret: true, ..key.clone().into_request() };
            let saved = api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(&account), &request).await?;
            let SecretAccessKey(secret) = saved.secret_access_key.ok_or_else(|| {
                CliError::Failed(format!("the cell did not return the new secret of key {}", key.access_key_id))
            })?;
            self.own_stored_ids.insert(saved.key.stored_id);
            handled.insert(key.access_key_id.clone());
            self.record(key.user, key.access_key_id.clone(), Some((key.access_key_id, secret)));
        }

        let root_keys = api.call(accounts::LIST_KEYS.with_ids(&account)).await?;
        let is_full = root_keys.len() >= ACCESS_KEYS_PER_ACCOUNT_MAX;
        for key in root_keys.into_iter().filter(|key| !handled.contains(&key.access_key_id)) {
            let delete = || api.call(accounts::DELETE_KEY.with_ids(&account, &key.access_key_id));
            if is_full {
                delete().await?;
            }

            let mut new_key = None;
            if self.is_active && !key.disabled && !has_expired(key.expires_at) {
                let created = api.call(accounts::CREATE_KEY.with_ids(&account)).await?;
                new_key = Some((created.access_key_id, created.secret_access_key));
            }
            self.record(None, key.access_key_id.clone(), new_key);
            if !is_full {
                delete().await?;
            }
        }

        for user in api.call(accounts::LIST_USERS.with_ids(&account)).await? {
            for key in user.keys.into_iter().filter(|key| !handled.contains(&key.access_key_id)) {
                api.call(accounts::DELETE_USER_KEY.with_ids(&account, &user.name, &key.access_key_id)).await?;

                let mut new_key = None;
                if !key.disabled && !has_expired(key.expires_at) {
                    let seconds = key.expires_at.map(|time| (time.0 - now.0).div_ceil(1_000));
                    let request =
                        CreateUserKey { valid_seconds: seconds.map(|left| left.try_into().unwrap_or(u32::MAX)) };
                    let created =
                        api.call_with_body(accounts::CREATE_USER_KEY.with_ids(&account, &user.name), &request).await?;
                    new_key = Some((created.access_key_id, created.secret_access_key));
                }
                self.record(Some(user.name.clone()), key.access_key_id, new_key);
            }
        }
        Ok(())
    }

    fn record(&mut self, user: Option<String>, old_access_key_id: AccessKeyId, new_key: Option<(AccessKeyId, String)>) {
        let (access_key_id, secret_access_key) = new_key.unzip();
        self.outcome.keys.push(ReplacedKey { user, old_access_key_id, access_key_id, secret_access_key });
    }
}
