//! Keeps the account `root` and its access key consistent with the root credentials in the environment.

use anyhow::{Context as _, anyhow};
use bulkhead_api::{
    Account, CreateAccount,
    endpoints::accounts::{CREATE, DELETE_KEY, ENABLE_KEY, LIST_CUSTOM_KEYS, SET_CUSTOM_KEY, SHOW},
};
use bulkhead_cell_limits::standalone::ROOT_ACCOUNT_EMAIL;
use bulkhead_cli::{
    Connection,
    declarations::{Declaration, secret_digest},
    unattended::{SecretState, fetch_secret_state},
};
use bulkhead_control_plane::{
    directory::rules::standalone::ROOT_ACCOUNT_NAME, provision::fleet_key::FleetKey, secrets,
};
use bulkhead_hosting::{
    files::write_atomically,
    host_dir::{self, HostDir},
    protocol::{FleetSecret, standalone_cell},
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits,
    api::{
        control_plane::{AccountState, Quota, Reservation, ResourceKind},
        custom_keys::{CustomKey, SecretAccessKey, SetKey},
        declarations::Decision,
    },
};
use bulkhead_service::env::{Clock, Rng};
use std::{collections::BTreeSet, fs, path::PathBuf};

/// Marks the key of the root credentials. Unlike a record in the control plane, the mark is restored with the key.
const KEY_DESCRIPTION: &str = "The root credentials of the server.";
const ACCOUNT_ITEM: &str = "account";

#[derive(Clone)]
pub struct Credentials {
    pub access_key_id: AccessKeyId,
    secret: SecretAccessKey,
}

impl Credentials {
    pub fn new(user: &str, password: String) -> anyhow::Result<Self> {
        let credentials = Self { access_key_id: user.parse()?, secret: SecretAccessKey(password) };
        credentials.to_request().validate().map_err(|reason| anyhow!(reason))?;
        Ok(credentials)
    }

    /// The digest by which release 0.1.0 knows that it has applied these credentials.
    pub fn earlier_digest(&self, host_dir: &HostDir) -> anyhow::Result<String> {
        let label = format!("root credentials\n{}\n{}", self.access_key_id, self.secret.0);
        Ok(FleetKey::read(&host_dir.secret_file(FleetSecret::FleetKey))?.stable_digest(&standalone_cell(), &label))
    }

    fn to_request(&self) -> SetKey {
        SetKey {
            access_key_id: Some(self.access_key_id.clone()),
            secret_access_key: Some(self.secret.clone()),
            description: Some(KEY_DESCRIPTION.into()),
            replace: true,
            is_declared: true,
            ..SetKey::default()
        }
    }
}

/// The file that holds the root credentials if the server has generated them.
pub fn generated_credentials_file(host_dir: &HostDir) -> PathBuf {
    host_dir.file_path("root.env")
}

pub async fn find(api: &Connection) -> anyhow::Result<Option<Account>> {
    Ok(api.call_optional(SHOW.with_ids(&ROOT_ACCOUNT_EMAIL)).await?)
}

/// Creates the account at the first start, with generated credentials if none are configured.
pub async fn set_up(api: &Connection, host_dir: &HostDir, configured: Option<&Credentials>) -> anyhow::Result<()> {
    let credentials = match configured {
        Some(credentials) => {
            host_dir::not_found_as_none(fs::remove_file(generated_credentials_file(host_dir)))?;
            credentials.clone()
        }
        None => generate_credentials(host_dir)?,
    };

    match find(api).await? {
        None => api
            .call_with_body(CREATE, &new_account(&credentials))
            .await
            .map(drop)
            .context("cannot create the root account"),
        Some(account) => replace_key(api, account.account_id, &credentials).await.map(drop),
    }
}

/// Makes the configured credentials the ones that work, unless somebody has revoked them. Returns what stays different.
pub async fn apply(api: &Connection, host_dir: &HostDir, credentials: &Credentials) -> anyhow::Result<Option<String>> {
    let account = find(api).await?;
    let declaration = Declaration::new("root-credentials");
    let mut merge = declaration.load(api, None, false).await?;
    let digest = secret_digest(&credentials.access_key_id, &credentials.secret);
    let decision = merge.decide(ACCOUNT_ITEM, &digest, account.is_some());

    let settled = merge.take_settled();
    if !settled.is_empty() {
        declaration.save(api, None, &settled).await?;
    }

    let outcome = match account {
        None if decision == Decision::Apply => {
            let create = async { api.call_with_body(CREATE, &new_account(credentials)).await.map(drop) };
            declaration.record_change(api, None, &merge.take_staged(), create).await?;
            KeyState::Changed
        }
        None => {
            KeyState::Different("the account root does not exist; restore it, or change the root credentials".into())
        }
        Some(account) if account.state != AccountState::Active => {
            KeyState::Different("the account root is not active".into())
        }
        Some(account) => {
            replace_key(api, account.account_id, credentials).await.context("cannot change the root credentials")?
        }
    };

    match outcome {
        KeyState::Unchanged => Ok(None),
        KeyState::Different(difference) => Ok(Some(difference)),
        KeyState::Changed => {
            tracing::info!("changed the root credentials");
            host_dir::not_found_as_none(fs::remove_file(generated_credentials_file(host_dir)))?;
            Ok(None)
        }
    }
}

enum KeyState {
    Unchanged,
    Changed,
    Different(String),
}

async fn replace_key(api: &Connection, account: AccountId, credentials: &Credentials) -> anyhow::Result<KeyState> {
    let id = &credentials.access_key_id;
    let keys = api.call(LIST_CUSTOM_KEYS.with_ids(&account)).await?;
    let current = keys.iter().find(|key| key.access_key_id == *id);
    let revoked = || KeyState::Different(format!("the root password of {id} was revoked by hand; choose a new one"));
    let has_ended =
        |key: &CustomKey| key.disabled || key.expires_at.is_some_and(|at| at <= Clock::system().wall_time());

    let mut state = match fetch_secret_state(api, account, &credentials.to_request(), current).await? {
        SecretState::Revoked => revoked(),
        SecretState::Current if current.is_some_and(has_ended) => revoked(),
        SecretState::Current if current.is_some_and(|key| key.user.is_some()) => {
            KeyState::Different(format!("the key {id} belongs to a user; choose another root user"))
        }
        SecretState::Current => {
            mark(api, current.into_iter()).await?;
            KeyState::Unchanged
        }
        SecretState::New => {
            api.call_with_body(SET_CUSTOM_KEY.with_ids(&account), &credentials.to_request()).await?;
            if current.is_some_and(|key| key.disabled) {
                api.call(ENABLE_KEY.with_ids(&account, id)).await?;
            }
            KeyState::Changed
        }
    };

    for old in keys.iter().filter(|key| is_marked(key) && key.access_key_id != *id) {
        // Deleting a key revokes its secret for ever, and the operator may return to these credentials.
        let request = SetKey { generate_secret: true, is_declared: true, ..old.clone().into_request() };
        api.call_with_body(SET_CUSTOM_KEY.with_ids(&account), &request).await?;
        let result = api.call_optional(DELETE_KEY.with_ids(&account, &old.access_key_id)).await;
        result.with_context(|| format!("cannot delete the previous root key, {}", old.access_key_id))?;
        if matches!(state, KeyState::Unchanged) {
            state = KeyState::Changed;
        }
    }
    Ok(state)
}

fn is_marked(key: &CustomKey) -> bool {
    key.user.is_none() && key.description.as_deref() == Some(KEY_DESCRIPTION)
}

/// Marks the keys with these ids as those of the root credentials.
pub async fn mark_keys(api: &Connection, account: AccountId, ids: &BTreeSet<AccessKeyId>) -> anyhow::Result<()> {
    let keys = api.call(LIST_CUSTOM_KEYS.with_ids(&account)).await?;
    mark(api, keys.iter().filter(|key| key.user.is_none() && ids.contains(&key.access_key_id))).await
}

async fn mark(api: &Connection, keys: impl Iterator<Item = &CustomKey>) -> anyhow::Result<()> {
    for key in keys.filter(|key| !is_marked(key)) {
        let description = Some(KEY_DESCRIPTION.into());
        let request = SetKey { description, is_declared: true, ..key.clone().into_request() };
        api.call_with_body(SET_CUSTOM_KEY.with_ids(&key.account_id), &request).await?;
    }
    Ok(())
}

fn new_account(credentials: &Credentials) -> CreateAccount {
    CreateAccount {
        name: ROOT_ACCOUNT_NAME.into(),
        email: ROOT_ACCOUNT_EMAIL.into(),
        limits: AccountLimits::default(),
        quota: Quota::default(),
        reserve: Reservation::default(),
        // Otherwise the account would get a default quota when it moves to an ordinary cell.
        unlimited: vec![ResourceKind::Bytes, ResourceKind::Objects],
        regions: Vec::new(),
        anti_affinity_group: None,
        key: Some(credentials.to_request()),
    }
}

/// Generates credentials, and saves them as variables that both the server and AWS's clients understand.
fn generate_credentials(host_dir: &HostDir) -> anyhow::Result<Credentials> {
    let rng = Rng::from_os();
    let user = format!("root-{:012x}", rng.u64() >> 16);
    let password = secrets::generate_secret(&rng);

    let variables = [
        ("BULKHEAD_ROOT_USER", &user),
        ("BULKHEAD_ROOT_PASSWORD", &password),
        ("AWS_ACCESS_KEY_ID", &user),
        ("AWS_SECRET_ACCESS_KEY", &password),
    ];
    let text = variables.map(|(name, value)| format!("export {name}={value}\n")).concat();
    write_atomically(&generated_credentials_file(host_dir), &text)?;
    Credentials::new(&user, password)
}
