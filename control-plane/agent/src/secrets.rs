//! Keeps the host's secrets and certificates in step with the fleet's.

use crate::overrides::remove_file;
use bulkhead_hosting::{
    error::HostError,
    files::write_if_changed,
    host_dir::{self, HostDir},
    limits::AGENT_REQUEST_TIMEOUT,
    protocol::{CertificateReport, HostDesiredState, HostReport, NodeAction, NodeRef, NodeSetup},
};
use bulkhead_service::{
    Env,
    access::Role,
    client::Client,
    reload::{self, RELOAD_PATH},
    secret_file::SecretFile,
    tls::{certificate_fingerprint, x509},
};
use http::Method;
use std::path::Path;

/// Adds the host's certificates to a report. A certificate that cannot be read is left out, and is then issued again.
pub fn add_certificates(host_dir: &HostDir, report: HostReport) -> HostReport {
    let certificate = describe_certificate(&host_dir.mutual_tls_files().certificate);
    let files = host_dir.role_certificates().unwrap_or_default();
    HostReport {
        certificate_expires_at: certificate.as_ref().map(|certificate| certificate.expires_at),
        certificate,
        role_certificates: files.iter().filter_map(|(_, file)| describe_certificate(file)).collect(),
        ..report
    }
}

pub fn describe_certificate(file: &Path) -> Option<CertificateReport> {
    let chain = pem::parse_many(host_dir::read_text(file).ok()??).ok()?;
    let leaf = x509::Certificate::parse(chain.first()?.contents()).ok()?;
    Some(CertificateReport {
        role: leaf.identity().map(|identity| identity.role.to_string()),
        expires_at: leaf.expires_at,
        issuer: chain.get(1).and_then(|issuer| certificate_fingerprint(&pem::encode(issuer))),
    })
}

/// Writes the secrets of the desired state that replace existing ones, and deletes the certificates of removed roles.
///
/// # Errors
/// Fails if a file cannot be written, or if the control plane does not know a node's cell key.
pub fn store(host_dir: &HostDir, desired_state: &HostDesiredState) -> Result<(), HostError> {
    if let Some(step) = &desired_state.rotation {
        step.ca_certificates.iter().try_for_each(|text| write_if_changed(&host_dir.mutual_tls_files().ca, text))?;
        for (secret, content) in &step.secrets {
            write_if_changed(&host_dir.secret_file(*secret), &content.0)?;
        }
    }

    if let Some(worker) = &desired_state.worker {
        write_if_changed(&host_dir.worker_token_file(), &worker.token.0)?;
    }
    remove_unused_certificates(host_dir, desired_state)?;

    let mut result = Ok(());
    for desired in &desired_state.nodes {
        if let NodeAction::Run(setup) = &desired.action {
            result = result.and(update_node(host_dir, &desired.node, setup, desired_state.rotation.is_some()));
        }
    }
    result
}

/// Replaces the tokens and the cell key of an existing node. Never drops a key, because data may depend on it.
fn update_node(host_dir: &HostDir, node: &NodeRef, setup: &NodeSetup, is_rotating: bool) -> Result<(), HostError> {
    let dir = host_dir.node_dir(node);
    let key_file = dir.join("cell.key");
    let Some(text) = host_dir::read_text(&key_file)? else { return Ok(()) };
    if !crate::node_files::exists(host_dir, node)? {
        return Ok(());
    }

    let invalid = |reason: String| HostError::InvalidFile { file: key_file.clone(), reason };
    let stored = SecretFile::parse(&text).map_err(invalid)?;
    let mut desired = SecretFile::parse(&setup.cell_key.0).map_err(invalid)?;
    if !stored.all().take(1).all(|current| desired.all().any(|key| key == current)) {
        let reason = "the control plane has an older fleet key; recover it with the newest recovery file";
        return Err(invalid(reason.into()));
    }

    // A control plane that was recovered in the middle of a rotation may not know how far that had come.
    if !is_rotating && desired.accepted.len() > 1 {
        return Ok(());
    }

    let unknown_keys: Vec<_> =
        stored.all().filter(|key| desired.all().all(|other| other != *key)).map(str::to_owned).collect();
    if !unknown_keys.is_empty() {
        let original_key = stored.all().next_back().map(str::to_owned);
        desired.retired.retain(|key| Some(key) != original_key.as_ref());
        desired.retired.extend(unknown_keys.into_iter().chain(original_key));
    }

    write_if_changed(&key_file, &desired.to_text())?;
    write_if_changed(&dir.join("admin.token"), &setup.admin_token.0)?;
    write_if_changed(&dir.join("peer.token"), &setup.peer_token.0)
}

fn remove_unused_certificates(host_dir: &HostDir, desired_state: &HostDesiredState) -> Result<(), HostError> {
    let processes = host_dir.process_manager();
    for (role, file) in host_dir.role_certificates()? {
        let is_used = match &role {
            Role::Node(cell) => {
                let is_desired = desired_state.nodes.iter().any(|desired| desired.node.cell == *cell);
                is_desired || host_dir.nodes()?.iter().any(|node| node.cell == *cell)
            }
            Role::Router => desired_state.runs_router || processes.find(&role.to_string())?.is_some(),
            Role::Worker => desired_state.worker.is_some() || processes.find(&role.to_string())?.is_some(),
            Role::Dns => desired_state.runs_router,
            Role::ControlPlane | Role::Host => true,
        };
        if !is_used {
            remove_file(&file)?;
        }
    }
    Ok(())
}

/// Makes this process and the running processes of the host use the current files.
///
/// # Errors
/// Returns the reason why one of them does not.
pub async fn reload(host_dir: &HostDir, client: &Client, env: &Env) -> Result<(), String> {
    env.tasks.run_blocking_work(reload::reload_all).await.map_err(|error| error.to_string())??;

    for process in host_dir.process_manager().list().map_err(|error| error.to_string())? {
        let admin = process.addresses.get("admin").or(process.addresses.get("api"));
        if let Some(admin) = admin.filter(|_| process.is_alive()) {
            let call = client.call_json::<(), ()>(Method::POST, *admin, RELOAD_PATH, None, AGENT_REQUEST_TIMEOUT);
            call.await.map_err(|error| format!("{} has not loaded the new secrets: {error}", process.name))?;
        }
    }
    Ok(())
}
