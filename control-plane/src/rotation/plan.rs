//! Describes the fleet's secrets, and prepares a rotation.

use super::{command::UpdateSecrets, saved_key};
use crate::{
    certificate_authority,
    context::Context,
    directory::{
        read,
        record::secrets::{Replacement, Rotation, SecretHistory, SecretName, Step},
        rules::cell,
    },
    http::{access::token_digest, error::HttpError},
    limits::{KEY_HISTORY_MAX, ROTATED_CA_VALIDITY_DAYS},
    provision::{ProvisionError, hosts::HostProvisioner, hosts::rules::ObservedHost},
    secrets::generate_token,
};
use bulkhead_api::endpoints::rotation::{RotationStatus, SecretInfo, Secrets};
use bulkhead_hosting::{
    host_config::DIR_NAME,
    protocol::{FleetSecret, HostReport, Secret},
};
use bulkhead_model::{CellId, Timestamp, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::secret_file::SecretFile;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

const MANUAL_PROCEDURE: &str = "the control plane does not manage this fleet's files; see docs/operators/secrets.md";

pub fn describe(cx: &Context, view: &dyn StateReader) -> Result<Secrets, ProvisionError> {
    let history = read::secrets::history(view)?;
    let mut secrets = Vec::new();
    for (name, _) in SecretName::ALL {
        let is_in_use = is_in_use(cx, view, name)?;
        let manual_procedure = manual_procedure(cx, view, name)?.filter(|_| is_in_use);
        secrets.push(SecretInfo {
            name,
            is_in_use,
            rotated_at: history.rotated_at.get(&name).copied(),
            manual_procedure,
        });
    }

    Ok(Secrets {
        secrets,
        rotation: rotation_status(cx, view)?,
        is_recovery_file_outdated: history.is_recovery_file_outdated,
        is_backup_key_unsaved: saved_key::unsaved_digest(cx, view)?.is_some(),
        revision: history.revision,
    })
}

pub fn rotation_status(cx: &Context, view: &dyn StateReader) -> Result<Option<RotationStatus>, StoreError> {
    let Some(rotation) = read::secrets::rotation(view)? else { return Ok(None) };
    let waiting_for = match rotation.step {
        Step::Reencrypt => {
            let cells = pending_cells(view, &rotation, &read::secrets::history(view)?)?;
            cells.iter().map(|cell| format!("cell {cell}")).collect()
        }
        Step::Accept | Step::Use | Step::Retire => pending_hosts(cx, view, &rotation)?,
    };
    let Rotation { names, started_at, step, .. } = rotation;
    Ok(Some(RotationStatus { names: names.into_iter().collect(), started_at, step, waiting_for }))
}

/// Returns the current value of a token that the fleet accepts, or `None` if it is retired or revoked.
fn valid_token(
    hosts: &HostProvisioner,
    view: &dyn StateReader,
    secret: FleetSecret,
) -> Result<Option<String>, ProvisionError> {
    let file = SecretFile::parse(&hosts.secret(view, secret)?.0).unwrap_or_default();
    let Some(token) = file.accepted.into_iter().next() else { return Ok(None) };
    Ok((!read::is_token_revoked(view, &token_digest(token.as_bytes()))?).then_some(token))
}

fn is_in_use(cx: &Context, view: &dyn StateReader, name: SecretName) -> Result<bool, ProvisionError> {
    Ok(match (name, cx.provisioner.host_provisioner()) {
        (SecretName::BackupKey, _) => read::backups::backup_config(view)?.target.is_some(),
        (SecretName::FleetKey, None) => false,
        (SecretName::MachineToken, _) => !cx.process_reports.is_machine_token_retired(),
        // A rotation must not make a revoked token usable again.
        (SecretName::AdminToken, Some(hosts)) => valid_token(hosts, view, FleetSecret::AdminToken)?.is_some(),
        _ => true,
    })
}

fn manual_procedure(cx: &Context, view: &dyn StateReader, name: SecretName) -> Result<Option<String>, ProvisionError> {
    if name == SecretName::BackupKey && backup_key_file(cx, view)?.is_none() {
        let file = read::backups::backup_config(view)?.target.map(|target| target.key_file).unwrap_or_default();
        return Ok(Some(format!("add a new key as the first line of {file} on every control plane machine")));
    }

    let is_manual = name != SecretName::TransferKeys && cx.provisioner.host_provisioner().is_none();
    Ok(is_manual.then(|| MANUAL_PROCEDURE.to_owned()))
}

/// Returns the name and the text of the backup key's file, if it is part of the hosts' configuration.
fn backup_key_file(cx: &Context, view: &dyn StateReader) -> Result<Option<(String, Secret)>, ProvisionError> {
    let target = read::backups::backup_config(view)?.target;
    let Some((hosts, target)) = cx.provisioner.host_provisioner().zip(target) else { return Ok(None) };
    let Some(stored) = hosts.host_config(view)? else { return Ok(None) };

    let file = stored
        .config
        .files
        .iter()
        .find(|(name, _)| Path::new(&target.key_file).ends_with(Path::new(DIR_NAME).join(name)));
    Ok(file.map(|(name, file)| (name.clone(), file.content.clone())))
}

/// Returns the hosts that are not revoked.
pub fn trusted_hosts(cx: &Context, view: &dyn StateReader) -> Result<Vec<ObservedHost>, StoreError> {
    let mut trusted = Vec::new();
    for host in
        cx.provisioner.host_provisioner().map(|hosts| hosts.observed_hosts(view)).transpose()?.unwrap_or_default()
    {
        if !read::hosts::is_revoked(view, &host.record.token_digest)? {
            trusted.push(host);
        }
    }
    Ok(trusted)
}

/// Describes the hosts that have not finished the current step.
pub fn pending_hosts(cx: &Context, view: &dyn StateReader, rotation: &Rotation) -> Result<Vec<String>, StoreError> {
    let config_changed_at = read::host_config::changed_at(view)?;
    let has_finished = |report: &HostReport| {
        let has_backup_key = rotation.backup_key.is_none() || report.config_changed_at >= config_changed_at;
        report.rotation_step == Some(rotation.step_id()) && has_backup_key
    };
    let describe_if_pending = |ObservedHost { name, report, .. }: ObservedHost| match report {
        None => Some(format!("host {name} (unreachable)")),
        Some(report) if has_finished(&report) => None,
        Some(report) => Some(match report.errors.first() {
            Some(error) => format!("host {name} ({error})"),
            None => format!("host {name}"),
        }),
    };
    Ok(trusted_hosts(cx, view)?.into_iter().filter_map(describe_if_pending).collect())
}

/// Returns the cells whose secrets the rotation has yet to replace.
pub fn pending_cells(
    view: &dyn StateReader,
    rotation: &Rotation,
    history: &SecretHistory,
) -> Result<Vec<CellId>, StoreError> {
    if !rotation.names.contains(&SecretName::TransferKeys) {
        return Ok(Vec::new());
    }

    // The last step begins by setting the revision of the tokens.
    let is_done = |id: &CellId| history.transfer_key_revisions.get(id).is_some_and(|at| *at > history.token_revision);
    let cells = read::cells(view)?.into_iter().filter(|(id, record)| cell::is_routed(&record.state) && !is_done(id));
    Ok(cells.map(|(id, _)| id).collect())
}

/// Starts a rotation, or does nothing if the running one covers these secrets.
///
/// # Errors
/// Fails if a secret cannot be rotated, or if the fleet is not ready for it.
pub async fn start(cx: &Context, mut names: BTreeSet<SecretName>) -> Result<(), HttpError> {
    // The cell keys and the cells' tokens are derived from the fleet key, and the cell keys protect the transfer keys.
    let derived = [SecretName::FleetKey, SecretName::CellKeys, SecretName::InternalTokens];
    let requested = names.clone();
    if derived.iter().any(|name| names.contains(name)) {
        names.extend(derived.into_iter().chain([SecretName::TransferKeys]));
    }

    let view = cx.directory.linearizable_view().await?;
    match read::secrets::rotation(&view)? {
        Some(running) if has_revoked_host_since(&view, running.started_at)? => {
            return Err(HttpError::conflict(
                "a host was revoked during the running rotation, and may know its new secrets; wait until \
                 `bulkhead secret list` shows that it has finished, and run this command again",
            ));
        }
        Some(running) if running.names.is_superset(&names) => return Ok(()),
        Some(_) => return Err(HttpError::conflict("another rotation is running; see `bulkhead secret list`")),
        None => {}
    }

    for name in requested {
        if !is_in_use(cx, &view, name)? {
            return Err(HttpError::conflict(format!("this fleet does not use the secret {name}")));
        }
        if let Some(procedure) = manual_procedure(cx, &view, name)? {
            return Err(HttpError::conflict(format!("{name} must be replaced by hand: {procedure}")));
        }
    }
    check_fleet_is_ready(cx, &view, &names)?;

    let rotation = generate(cx, &view, names)?;
    let mut history = read::secrets::history(&view)?;
    history.is_recovery_file_outdated |= outdates_recovery_file(&rotation);
    drop(view);

    cx.propose_and_wake(UpdateSecrets { history, rotation: Some(rotation) }).await?;
    Ok(())
}

fn has_revoked_host_since(view: &dyn StateReader, time: Timestamp) -> Result<bool, StoreError> {
    let restrictions = read::restrictions(view, None)?;
    let mut revocations = restrictions.imposed().filter(|entry| matches!(entry, Restriction::RevokedHostKey(_)));
    Ok(revocations.any(|revocation| restrictions.get(revocation).is_some_and(|state| state.imposed_at >= time)))
}

/// Whether this host's files are in the middle of a rotation that a recovery has removed from the directory.
pub fn is_rotation_interrupted(cx: &Context, view: &dyn StateReader) -> Result<bool, ProvisionError> {
    let Some(hosts) = cx.provisioner.host_provisioner() else { return Ok(false) };
    if read::secrets::rotation(view)?.is_some() {
        return Ok(false);
    }

    let mut value_counts = vec![hosts.ca_certificates(view)?.matches("BEGIN CERTIFICATE").count()];
    for secret in [FleetSecret::FleetKey, FleetSecret::AdminToken] {
        value_counts.push(SecretFile::parse(&hosts.secret(view, secret)?.0).unwrap_or_default().accepted.len());
    }
    Ok(value_counts.iter().any(|count| *count > 1))
}

pub fn outdates_recovery_file(rotation: &Rotation) -> bool {
    rotation.names.iter().any(|name| !matches!(name, SecretName::MachineToken | SecretName::TransferKeys))
}

fn check_fleet_is_ready(cx: &Context, view: &dyn StateReader, names: &BTreeSet<SecretName>) -> Result<(), HttpError> {
    if let Some((id, _)) = read::cells(view)?.into_iter().find(|(_, record)| cell::is_being_stamped(&record.state)) {
        return Err(HttpError::conflict(format!("cell {id} is being stamped; try again when it is active")));
    }

    for ObservedHost { name, report, .. } in trusted_hosts(cx, view)? {
        let advice = match report {
            None => format!("is unreachable; start it, or run `bulkhead host revoke {name}`"),
            Some(report) if report.certificate.is_none() => {
                "cannot read its own certificate; see `journalctl -u bulkhead-host` on it".to_owned()
            }
            Some(_) => continue,
        };
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        return Err(HttpError::conflict(format!("cannot rotate {}, because host {name} {advice}", names.join(", "))));
    }
    Ok(())
}

fn generate(cx: &Context, view: &dyn StateReader, names: BTreeSet<SecretName>) -> Result<Rotation, HttpError> {
    let started_at = cx.env.clock.wall_time();
    let mut rotation = Rotation {
        started_at,
        names,
        step: Step::Accept,
        files: BTreeMap::new(),
        ca_certificates: None,
        backup_key: None,
    };
    let Some(hosts) = cx.provisioner.host_provisioner() else { return Ok(rotation) };

    let random = || Secret(generate_token(&cx.env.rng));
    let check_history = |text: &Secret| match text.0.lines().count() < KEY_HISTORY_MAX {
        true => Ok(()),
        false => Err(HttpError::conflict(format!("a key can be rotated at most {KEY_HISTORY_MAX} times"))),
    };

    let mut new_values = Vec::new();
    for name in &rotation.names {
        match name {
            SecretName::Ca => {
                let ca = certificate_authority::create_ca(ROTATED_CA_VALIDITY_DAYS, &cx.env.clock);
                let ca = ca.map_err(HttpError::execution_failed)?;
                let previous = Secret(hosts.ca_certificates(view)?);
                rotation.ca_certificates = Some(Replacement { previous, new: Some(Secret(ca.certificate)) });
                new_values.push((FleetSecret::CaKey, Some(Secret(ca.key))));
            }
            SecretName::FleetKey => {
                check_history(&hosts.secret(view, FleetSecret::FleetKey)?)?;
                new_values.push((FleetSecret::FleetKey, Some(random())));
            }
            SecretName::InternalTokens => new_values.push((FleetSecret::PeerToken, Some(random()))),
            SecretName::AdminToken => new_values.push((FleetSecret::AdminToken, Some(random()))),
            SecretName::MachineToken => new_values.push((FleetSecret::MachineToken, None)),
            SecretName::BackupKey => {
                let file = backup_key_file(cx, view)?;
                file.iter().try_for_each(|(_, text)| check_history(text))?;
                rotation.backup_key = file.map(|(name, _)| (name, random()));
            }
            SecretName::CellKeys | SecretName::TransferKeys => {}
        }
    }

    for (secret, new) in new_values {
        rotation.files.insert(secret, Replacement { previous: hosts.secret(view, secret)?, new });
    }
    Ok(rotation)
}
