//! Advances the running rotation, and retires the machine token of an upgraded fleet.

use super::{command::UpdateSecrets, plan};
use crate::{
    accounts::command::MergeRestrictions,
    cell_client::CellError,
    context::{Context, controller::Controller},
    directory::{
        DirectoryError,
        command::host_config::ConfigureHosts,
        read,
        record::secrets::{Rotation, SecretHistory, SecretName, Step},
    },
    http::access::token_digest,
    limits::{MACHINE_TOKEN_SILENCE_MIN, RECONCILE_INTERVAL, ROTATION_CHECK_INTERVAL},
    provision::ProvisionError,
};
use bulkhead_hosting::{
    host_config::HostConfig,
    protocol::{FleetSecret, Secret},
};
use bulkhead_model::{
    CellId,
    api::cell::{ROTATE_SECRETS, RotateCellSecrets},
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;
use bulkhead_service::{jobs::Job, secret_file::SecretFile};
use std::{convert::Infallible, time::Duration};

#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Cell(#[from] CellError),
}

pub struct RotationController(pub Context);

impl Job for RotationController {
    const NAME: &'static str = "secrets";
    type Error = RotationError;

    async fn step(&mut self) -> Result<Duration, RotationError> {
        let cx = &self.0;
        if read::secrets::rotation(&cx.directory.local_view())?.is_none() {
            return Ok(RECONCILE_INTERVAL);
        }

        let view = cx.directory.linearizable_view().await?;
        let Some(rotation) = read::secrets::rotation(&view)? else { return Ok(RECONCILE_INTERVAL) };
        let history = read::secrets::history(&view)?;
        let has_pending_hosts = !plan::pending_hosts(cx, &view, &rotation)?.is_empty();
        let pending_cells = plan::pending_cells(&view, &rotation, &history)?;
        drop(view);

        if rotation.step == Step::Reencrypt && !pending_cells.is_empty() {
            self.rotate_cells(pending_cells, &rotation).await?;
        } else if rotation.step == Step::Reencrypt {
            self.finish(history, &rotation).await?;
        } else if !self.add_backup_key(&rotation).await? && !has_pending_hosts {
            self.start_next_step(history, rotation).await?;
        }
        Ok(ROTATION_CHECK_INTERVAL)
    }
}

impl Controller for RotationController {}

impl RotationController {
    async fn start_next_step(&self, mut history: SecretHistory, mut rotation: Rotation) -> Result<(), RotationError> {
        rotation.step = match rotation.step {
            Step::Accept => Step::Use,
            Step::Use => Step::Retire,
            Step::Retire | Step::Reencrypt => Step::Reencrypt,
        };
        if rotation.step >= Step::Retire && rotation.names.contains(&SecretName::TransferKeys) {
            history.token_revision = history.revision + 1;
        }
        self.store(history, Some(rotation)).await
    }

    /// Makes the new backup key the first line of its file. Returns false if there was nothing to do.
    async fn add_backup_key(&self, rotation: &Rotation) -> Result<bool, RotationError> {
        let Some((name, Secret(key))) = &rotation.backup_key else { return Ok(false) };
        self.update_host_config(|config| {
            let file = config.files.get_mut(name).filter(|file| !file.content.0.contains(key));
            file.map(|file| file.content = Secret(format!("{key}\n{}", file.content.0.trim_start_matches('\u{feff}'))))
                .is_some()
        })
        .await
    }

    /// Stores the configuration of the hosts if `change` returns true, and returns that value.
    async fn update_host_config(&self, change: impl FnOnce(&mut HostConfig) -> bool) -> Result<bool, RotationError> {
        let cx = &self.0;
        let Some(hosts) = cx.provisioner.host_provisioner() else { return Ok(false) };
        // Never replace a newer configuration that a recovered directory has lost.
        hosts.restore_host_config(&cx.env.rng).await?;
        let Some(stored) = hosts.host_config(&cx.directory.linearizable_view().await?)? else { return Ok(false) };

        let mut config = stored.config.clone();
        if !change(&mut config) {
            return Ok(false);
        }

        let encrypted_config = hosts.encrypt_host_config(&config, &cx.env.rng)?;
        let expected_changed_at = Some(stored.changed_at);
        cx.directory
            .propose(ConfigureHosts { expected_changed_at, encrypted_config, original_changed_at: None })
            .await?;
        Ok(true)
    }

    /// Rotates the secrets in every cell that responds, and returns the first error.
    async fn rotate_cells(&self, cells: Vec<CellId>, rotation: &Rotation) -> Result<(), RotationError> {
        let mut result = Ok(());
        for cell in cells {
            result = result.and(self.rotate_cell(cell, rotation).await);
        }
        result
    }

    async fn rotate_cell(&self, cell: CellId, rotation: &Rotation) -> Result<(), RotationError> {
        let cx = &self.0;
        let mut page = RotateCellSecrets { rotation: rotation.started_at.0, after: None };
        while let Some(last_account) = cx.cell_admin.call(&cell, ROTATE_SECRETS, &page).await? {
            page.after = Some(last_account);
        }

        let mut history = read::secrets::history(&cx.directory.linearizable_view().await?)?;
        history.transfer_key_revisions.insert(cell, history.revision + 1);
        self.store(history, Some(rotation.clone())).await
    }

    async fn finish(&self, mut history: SecretHistory, rotation: &Rotation) -> Result<(), RotationError> {
        let cx = &self.0;
        let now = cx.env.clock.wall_time();
        if rotation.files.contains_key(&FleetSecret::FleetKey) {
            self.update_host_config(|_| true).await?;
        }

        // The restrictions keep the old tokens revoked even if an old recovery file brings them back.
        let mut restrictions = Restrictions::default();
        for secret in [FleetSecret::AdminToken, FleetSecret::MachineToken] {
            let previous = rotation.files.get(&secret).and_then(|file| SecretFile::parse(&file.previous.0).ok());
            for token in previous.unwrap_or_default().accepted {
                restrictions.impose(Restriction::RevokedOperatorToken(token_digest(token.as_bytes())), now);
            }
        }
        if !restrictions.is_empty() {
            cx.directory.propose(MergeRestrictions { account: None, restrictions, must_send_to_cell: false }).await?;
        }

        let cells = cx.directory.local_cells()?;
        history.transfer_key_revisions.retain(|cell, _| cells.contains_key(cell));
        history.rotated_at.extend(rotation.names.iter().map(|name| (*name, now)));
        history.is_recovery_file_outdated |= plan::outdates_recovery_file(rotation);
        self.store(history, None).await
    }

    async fn store(&self, history: SecretHistory, rotation: Option<Rotation>) -> Result<(), RotationError> {
        let result = self.0.directory.propose(UpdateSecrets { history, rotation }).await;
        self.0.transfer_dispatcher.key_changes.send_replace(());
        Ok(result.map(drop)?)
    }
}

/// Retires the machine token of a fleet on hosts once no process has needed it for a while.
pub struct MachineTokenRetirement(pub Context);

impl Job for MachineTokenRetirement {
    const NAME: &'static str = "machine token";
    type Error = Infallible;

    async fn step(&mut self) -> Result<Duration, Infallible> {
        let cx = &self.0;
        let has_listened = cx.env.clock.now() >= cx.health.started_at + MACHINE_TOKEN_SILENCE_MIN;
        if has_listened
            && cx.process_reports.accepts_machine_token()
            && cx.process_reports.machine_token_user().is_none()
            && let Err(error) = plan::start(cx, [SecretName::MachineToken].into()).await
        {
            // The health check reports that the token is still accepted.
            tracing::debug!(reason = error.message(), "cannot retire the machine token yet");
        }
        Ok(MACHINE_TOKEN_SILENCE_MIN / 10)
    }
}

impl Controller for MachineTokenRetirement {
    const WAKES_ON_CHANGE: bool = false;
}
