//! Finds the S3 address of the account that receives an import, and manages the temporary import key.

use super::DestinationOptions;
use crate::{CliError, Connection, GlobalOptions, endpoints::accounts, limits::IMPORT_KEY_VALIDITY};
use bulkhead_api::Account;
use bulkhead_hosting::{process_record::ProcessRole, server_state::ServerState};
use bulkhead_import::{Destination, Endpoint};
use bulkhead_model::{
    AccessKeyId,
    api::{
        control_plane::AccountState,
        custom_keys::{SecretAccessKey, SetKey},
        import::KEY_ID_PREFIX,
    },
};
use bulkhead_service::Env;
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
};

/// An account, and an S3 client whose key exists only between [`Target::create_key`] and [`Target::delete_key`].
pub struct Target {
    pub api: Connection,
    pub account: Account,
    pub destination: Destination,
    key_id: AccessKeyId,
    key_request: SetKey,
}

impl Target {
    /// Changes nothing.
    pub async fn find(global: &GlobalOptions, options: &DestinationOptions, env: &Env) -> Result<Self, CliError> {
        let api = global.connect()?;
        let account = api.call(accounts::SHOW.with_ids(&options.account)).await?;
        if account.state != AccountState::Active {
            let name = &options.account;
            return Err(CliError::Failed(format!("account {name} is not active; see `bulkhead account show {name}`")));
        }

        let url = match options.endpoint_url.as_ref().or(account.endpoints.first()) {
            Some(url) => url.clone(),
            None => local_s3_url(global)?,
        };

        let key_id = format!("{KEY_ID_PREFIX}{:016x}", env.rng.u64());
        let secret = format!("{:032x}{:032x}", env.rng.u128(), env.rng.u128());
        let endpoint = Endpoint {
            url,
            region: "us-east-1".into(),
            access_key_id: key_id.clone(),
            secret_access_key: secret.clone(),
            ca_bundle: options.ca_bundle.clone(),
        };
        let other_urls = account.endpoints.get(1..).filter(|_| options.endpoint_url.is_none());
        let destination = Destination::new(endpoint, other_urls.unwrap_or_default(), env.clone())?;

        let key_id: AccessKeyId = key_id.parse().expect("the prefix and hex digits form a valid id");
        let key_request = SetKey {
            access_key_id: Some(key_id.clone()),
            secret_access_key: Some(SecretAccessKey(secret)),
            expires_at: Some(env.clock.wall_time().plus(IMPORT_KEY_VALIDITY)),
            name: Some("bulkhead import".into()),
            ..SetKey::default()
        };
        Ok(Self { api, account, destination, key_id, key_request })
    }

    pub async fn create_key(&self) -> Result<(), CliError> {
        let endpoint = accounts::SET_CUSTOM_KEY.with_ids(&self.account.account_id);
        self.api.call_with_body(endpoint, &self.key_request).await.map(drop)
    }

    /// Deletes the keys of other import commands, which stops any that still run.
    pub async fn delete_other_keys(&self) -> Result<(), CliError> {
        self.delete_keys(|id| *id != self.key_id && id.to_string().starts_with(KEY_ID_PREFIX)).await.map(drop)
    }

    /// Returns whether the key existed.
    pub async fn delete_key(&self) -> Result<bool, CliError> {
        self.delete_keys(|id| *id == self.key_id).await
    }

    /// The command with which an operator can delete the key.
    pub fn key_deletion_command(&self) -> String {
        format!("bulkhead key delete {} {}", self.account.account_id, self.key_id)
    }

    async fn delete_keys(&self, is_selected: impl Fn(&AccessKeyId) -> bool) -> Result<bool, CliError> {
        let account = &self.account.account_id;
        let mut keys = self.api.call(accounts::LIST_KEYS.with_ids(account)).await?;
        keys.retain(|key| is_selected(&key.access_key_id));

        for key in &keys {
            // Another command may delete the key at the same time.
            self.api.call_optional(accounts::DELETE_KEY.with_ids(account, &key.access_key_id)).await?;
        }
        Ok(!keys.is_empty())
    }
}

/// Returns the URL of the standalone server or the router that runs in the data directory.
fn local_s3_url(global: &GlobalOptions) -> Result<String, CliError> {
    let address = if global.endpoint.is_some() {
        // The data directory may belong to another fleet.
        None
    } else if ServerState::exists_at(&global.data) {
        standalone_s3_address(global)
    } else {
        let processes = global.process_manager().list()?;
        let router = processes.iter().find(|process| process.role == ProcessRole::Router && process.is_alive());
        router.and_then(|router| router.addresses.get("s3").copied())
    };

    let mut address =
        address.ok_or_else(|| CliError::Failed("cannot find the fleet's S3 address; specify --endpoint-url".into()))?;
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    Ok(format!("http://{address}"))
}

fn standalone_s3_address(global: &GlobalOptions) -> Option<SocketAddr> {
    let config: toml::Table = fs::read_to_string(global.data.join("router.toml")).ok()?.parse().ok()?;
    config.get("s3")?.as_str()?.parse().ok()
}
