//! Keeps the account `root` and its access key consistent with the root credentials in the environment.

use crate::environment::Environment;
use anyhow::{Context as _, anyhow};
use bulkhead_api::{Account, CreateAccount};
use bulkhead_cell_limits::standalone::ROOT_ACCOUNT_EMAIL;
use bulkhead_cli::Connection;
use bulkhead_control_plane::{
    accounts::endpoints::{CREATE, DELETE_KEY, SET_CUSTOM_KEY},
    directory::rules::standalone::ROOT_ACCOUNT_NAME,
    provision::fleet_key::FleetKey,
    secrets,
};
use bulkhead_hosting::{
    files::write_atomically,
    host_dir::{self, HostDir},
    protocol::{FleetSecret, standalone_cell},
    server_state::ServerState,
};
use bulkhead_model::{
    AccessKeyId, AccountLimits,
    api::{
        control_plane::{Quota, Reservation, ResourceKind},
        custom_keys::{SecretAccessKey, SetKey},
    },
};
use bulkhead_service::env::Rng;
use std::{fs, path::PathBuf};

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

    fn to_request(&self) -> SetKey {
        SetKey {
            access_key_id: Some(self.access_key_id.clone()),
            secret_access_key: Some(self.secret.clone()),
            replace: true,
            ..SetKey::default()
        }
    }

    fn digest(&self, host_dir: &HostDir) -> anyhow::Result<String> {
        let label = format!("root credentials\n{}\n{}", self.access_key_id, self.secret.0);
        Ok(FleetKey::read(&host_dir.secret_file(FleetSecret::FleetKey))?.stable_digest(&standalone_cell(), &label))
    }
}

/// The file that holds the root credentials if the server has generated them.
pub fn generated_credentials_file(host_dir: &HostDir) -> PathBuf {
    host_dir.file_path("root.env")
}

pub async fn find(api: &Connection) -> anyhow::Result<Option<Account>> {
    Ok(api.list_accounts().await?.into_iter().find(|account| account.email == ROOT_ACCOUNT_EMAIL))
}

/// Returns whether these credentials are the ones that were last applied.
pub fn is_applied(host_dir: &HostDir, state: &ServerState, credentials: &Credentials) -> anyhow::Result<bool> {
    Ok(state.root_credentials_digest == Some(credentials.digest(host_dir)?))
}

/// Creates the account on the first start, and replaces its key when the credentials change. Unchanged credentials are
/// not applied again, so a key that an operator has deleted stays deleted.
pub async fn apply(
    api: &Connection,
    host_dir: &HostDir,
    state: &mut ServerState,
    configured: Option<&Credentials>,
) -> anyhow::Result<()> {
    let credentials = match configured {
        Some(credentials) => credentials.clone(),
        None if state.is_set_up => return Ok(()),
        None => generate_credentials(host_dir)?,
    };
    if state.is_set_up && is_applied(host_dir, state, &credentials)? {
        return Ok(());
    }

    // If this start is interrupted, the next one must replace the new key even if it has the previous credentials.
    state.root_key_ids.insert(credentials.access_key_id.clone());
    state.root_credentials_digest = None;
    if state.is_set_up {
        state.save(host_dir)?;
    }

    match find(api).await? {
        None => create(api, &credentials).await.context("cannot create the root account")?,
        Some(account) => {
            let result =
                api.call_with_body(SET_CUSTOM_KEY.with_ids(&account.account_id), &credentials.to_request()).await;
            result.context("cannot change the root credentials")?;
            for old_id in state.root_key_ids.iter().filter(|id| **id != credentials.access_key_id) {
                let result = api.call_optional(DELETE_KEY.with_ids(&account.account_id, old_id)).await;
                result.with_context(|| format!("cannot delete the previous root key, {old_id}"))?;
            }
            tracing::info!("changed the root credentials");
        }
    }

    if configured.is_some() {
        host_dir::not_found_as_none(fs::remove_file(generated_credentials_file(host_dir)))?;
    }
    state.root_key_ids.retain(|id| *id == credentials.access_key_id);
    state.root_credentials_digest = Some(credentials.digest(host_dir)?);
    state.is_set_up = true;
    Ok(state.save(host_dir)?)
}

async fn create(api: &Connection, credentials: &Credentials) -> anyhow::Result<()> {
    let request = CreateAccount {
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
    };
    api.call_with_body(CREATE, &request).await?;
    Ok(())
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

/// Returns whether the environment asks for a change of the root account that has not been made.
pub fn has_pending_change(host_dir: &HostDir, state: &ServerState, environment: &Environment) -> anyhow::Result<bool> {
    let is_key_applied = match &environment.root_credentials {
        Some(credentials) => is_applied(host_dir, state, credentials)?,
        None => true,
    };
    Ok(!is_key_applied
        || environment
            .default_buckets
            .iter()
            .any(|(name, access)| state.bucket_access.get(name) != Some(&Some(*access))))
}
