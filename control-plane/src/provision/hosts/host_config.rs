//! Encrypts and decrypts the configuration that all hosts share, and selects the part that each host receives.

use super::HostProvisioner;
use crate::{
    directory::{command::host_config::ConfigureHosts, read, record::hosts::HostRecord},
    provision::ProvisionError,
};
use bulkhead_hosting::host_config::{DIR_NAME, DistributedConfig, HostConfig, Recipients, load_received};
use bulkhead_raft_store::StateReader;
use bulkhead_service::{cipher::RecordCipher, env::Rng};
use std::sync::Arc;

impl HostProvisioner {
    /// Returns the keys of the configuration. The first one encrypts.
    fn host_config_keys(&self, view: &dyn StateReader) -> Result<Vec<RecordCipher>, ProvisionError> {
        Ok(self.fleet_key(view)?.host_config_keys().iter().map(RecordCipher::new).collect())
    }

    pub fn encrypt_host_config(&self, config: &HostConfig, rng: &Rng) -> Result<Vec<u8>, ProvisionError> {
        let json = serde_json::to_vec(config).expect("plain data with string keys");
        Ok(self.host_config_keys(&self.directory.local_view())?[0].encrypt(rng, "", &json))
    }

    /// Returns the current configuration, or `None` if the hosts have never been configured.
    pub fn host_config(&self, view: &dyn StateReader) -> Result<Option<Arc<DistributedConfig>>, ProvisionError> {
        let Some(changed_at) = read::host_config::changed_at(view)? else { return Ok(None) };
        let mut cached = self.host_config_cache.lock();
        if cached.as_ref().is_none_or(|cached| cached.changed_at != changed_at) {
            let encrypted = read::host_config::encrypted(view)?;
            let config = self.host_config_keys(view)?.iter().find_map(|key| {
                let json = key.decrypt("", &encrypted.as_ref()?.0)?;
                serde_json::from_slice(&json).ok()
            });
            let config = config.ok_or(ProvisionError::HostConfigUnreadable)?;
            *cached = Some(Arc::new(DistributedConfig { changed_at, config }));
        }

        Ok(cached.clone())
    }

    /// Returns the configuration that this machine's agent has stored. A control plane host receives all of it.
    pub fn local_host_config(&self) -> Result<Option<DistributedConfig>, ProvisionError> {
        Ok(load_received(&self.config.dir.join(DIR_NAME))?)
    }

    /// Copies this machine's configuration into the directory if it is newer, which it is after the directory has been
    /// recovered from an older snapshot or from the cells.
    pub async fn restore_host_config(&self, rng: &Rng) -> Result<(), ProvisionError> {
        let Some(DistributedConfig { changed_at, mut config }) = self.local_host_config()? else { return Ok(()) };
        let current = self.host_config(&self.directory.linearizable_view().await?)?;
        let expected_changed_at = current.as_ref().map(|current| current.changed_at);
        if Some(changed_at) <= expected_changed_at {
            return Ok(());
        }

        current.iter().for_each(|current| config.keep_files_of(&current.config));
        let encrypted_config = self.encrypt_host_config(&config, rng)?;
        let command = ConfigureHosts { expected_changed_at, encrypted_config, original_changed_at: Some(changed_at) };
        Ok(self.directory.propose(command).await.map(drop)?)
    }

    /// Returns the configuration with only the files that the host's roles need.
    pub(super) fn config_for_host(
        &self,
        view: &dyn StateReader,
        host: &HostRecord,
        has_worker: bool,
    ) -> Result<Option<DistributedConfig>, ProvisionError> {
        let Some(mut distributed) = self.host_config(view)?.map(Arc::unwrap_or_clone) else { return Ok(None) };
        let runs_control_plane = host.control_plane_node_id.is_some();
        distributed.config.files.retain(|_, file| match file.recipients {
            _ if runs_control_plane => true,
            Recipients::AllHosts => true,
            Recipients::Routers => host.runs_router,
            Recipients::Workers => has_worker,
            Recipients::ControlPlane => false,
        });
        Ok(Some(distributed))
    }
}
