//! The fleet's secrets as hosts receive them, and the hosts' TLS certificates.
//!
//! While a rotation is running, the secrets come from the directory, so that all nodes of the control plane agree on
//! them. Otherwise they come from this host's files.

use super::HostProvisioner;
use crate::{
    certificate_authority,
    directory::{
        read,
        record::hosts::{DesiredState, HostRecord},
    },
    limits::hosts::{TLS_CERTIFICATE_RENEWAL_MARGIN, TLS_CERTIFICATE_VALIDITY_DAYS},
    provision::{ProvisionError, fleet_key::FleetKey},
};
use bulkhead_hosting::{
    error::HostError,
    protocol::{CONTROL_PLANE_PROCESS, CertificateReport, FleetSecret, HostReport, HostRoles, RotationStep, Secret},
};
use bulkhead_model::HostName;
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::{access::Role, tls::certificate_fingerprint};
use std::{collections::BTreeSet, fs, path::Path};

/// The certificates that a host lacks, or that must be issued again.
#[derive(Default, PartialEq, Eq)]
pub struct DueCertificates {
    /// The role for the host's own certificate.
    pub own: Option<Role>,
    pub processes: BTreeSet<Role>,
}

fn read_text(file: &Path) -> Result<String, ProvisionError> {
    let text = fs::read_to_string(file).map_err(|reason| ProvisionError::File { file: file.to_owned(), reason })?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

impl HostProvisioner {
    /// Returns the text of a secret's file.
    ///
    /// # Errors
    /// Fails if the directory or a file cannot be read. The same applies to all methods below.
    pub fn secret(&self, view: &dyn StateReader, secret: FleetSecret) -> Result<Secret, ProvisionError> {
        match read::secrets::rotation(view)?.and_then(|rotation| rotation.secret(secret)) {
            Some(text) => Ok(text),
            None => read_text(&self.config.host_dir().secret_file(secret)).map(Secret),
        }
    }

    pub(super) fn fleet_key(&self, view: &dyn StateReader) -> Result<FleetKey, ProvisionError> {
        let file = self.config.host_dir().secret_file(FleetSecret::FleetKey);
        let key = FleetKey::parse(&self.secret(view, FleetSecret::FleetKey)?.0);
        Ok(key.map_err(|reason| HostError::InvalidFile { file, reason })?)
    }

    /// Returns the certificates of the trusted CAs. The first one belongs to the key that signs.
    pub fn ca_certificates(&self, view: &dyn StateReader) -> Result<String, ProvisionError> {
        match read::secrets::rotation(view)?.and_then(|rotation| rotation.ca_certificates()) {
            Some(text) => Ok(text),
            None => read_text(&self.config.host_dir().mutual_tls_files().ca),
        }
    }

    pub(super) fn rotation_step(view: &dyn StateReader, host: &HostRecord) -> Result<Option<RotationStep>, StoreError> {
        let Some(rotation) = read::secrets::rotation(view)? else { return Ok(None) };
        // A standalone server keeps all secrets, even after hosts have taken over its control plane.
        let roles = HostRoles { control_plane: host.is_standalone() || host.roles().control_plane, ..host.roles() };
        let secrets =
            FleetSecret::for_roles(roles).iter().filter_map(|secret| Some((*secret, rotation.secret(*secret)?)));
        Ok(Some(RotationStep {
            id: rotation.step_id(),
            secrets: secrets.collect(),
            ca_certificates: rotation.ca_certificates(),
        }))
    }

    /// Returns the role for a host's own certificate, which its agent, command line and control plane node use.
    pub fn own_role(&self, host: &HostRecord) -> Role {
        let is_member = host.control_plane_node_id.is_some() || self.control_plane_addresses().contains(&host.address);
        if is_member || host.is_standalone() { Role::ControlPlane } else { Role::Host }
    }

    pub fn due_certificates(
        &self,
        view: &dyn StateReader,
        (name, host): (&HostName, &HostRecord),
        report: &HostReport,
    ) -> Result<DueCertificates, ProvisionError> {
        // A clock that has jumped renews nothing.
        let renewal_time = self.clock.expiry_time().plus(TLS_CERTIFICATE_RENEWAL_MARGIN);
        let own_role = self.own_role(host);
        let Some(own) = &report.certificate else {
            let is_due = report.certificate_expires_at.is_some_and(|expires_at| expires_at < renewal_time);
            return Ok(DueCertificates { own: is_due.then_some(own_role), processes: BTreeSet::new() });
        };

        let issuer = certificate_fingerprint(&self.ca_certificates(view)?);
        let is_valid_for = |certificate: &CertificateReport, role: &Role| {
            certificate.role == Some(role.to_string())
                && certificate.issuer == issuer
                && certificate.expires_at >= renewal_time
        };

        // A recovered directory may not know yet that the host runs a control plane node. The host's report can keep it
        // from losing that role, but never gives it the role.
        let keeps_control_plane = is_valid_for(own, &Role::ControlPlane)
            && report.processes.iter().any(|process| process.name == CONTROL_PLANE_PROCESS);

        let mut processes = BTreeSet::new();
        if !host.is_standalone() {
            let nodes = host.nodes.iter().filter(|node| node.desired != DesiredState::Remove);
            processes.extend(nodes.map(|node| Role::Node(node.node_ref.cell.clone())));
            // A DNS server can share a router's host, because it learns no more than the router.
            processes.extend([Role::Router, Role::Dns].into_iter().filter(|_| host.runs_router));
            processes.extend(Self::worker_role(view, name, host)?.map(|_| Role::Worker));
        }
        processes.retain(|role| !report.role_certificates.iter().any(|certificate| is_valid_for(certificate, role)));

        let is_own_due = !is_valid_for(own, &own_role) && !keeps_control_plane;
        Ok(DueCertificates { own: is_own_due.then_some(own_role), processes })
    }

    /// Issues a TLS certificate for a host's public key and address. The CA's certificate is appended for machines that
    /// know only the CA's fingerprint.
    pub fn issue_tls_certificate(
        &self,
        view: &dyn StateReader,
        (name, host): (&HostName, &HostRecord),
        role: Role,
    ) -> Result<String, ProvisionError> {
        let certificate = certificate_authority::issue_for_public_key(
            &self.secret(view, FleetSecret::CaKey)?.0,
            (name.as_str(), role),
            host.address,
            &hex::decode(&host.public_key).unwrap_or_default(),
            TLS_CERTIFICATE_VALIDITY_DAYS,
            &self.clock,
        );

        Ok(certificate? + &self.ca_certificates(view)?)
    }
}
