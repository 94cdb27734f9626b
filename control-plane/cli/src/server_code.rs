//! The control plane's own code that commands run on this machine: offline recovery, checks of configuration files and
//! audit logs, the certificate authority, and the local provisioner.
//!
//! No other file may name the server's crate. The endpoints and types of the API belong in [`bulkhead_api`].

pub use bulkhead_control_plane::{
    audit_backup::rules::{chain::ChainChecker, log::LogChecker},
    backup_repository::{BackupError, BackupRepository, SavedSettings},
    certificate_authority::{self, CertificateRenewer, RenewalError},
    certificate_requests::{self, Authenticated, CertificateRequest, IssuedCertificate},
    config::Config,
    context::endpoint_url::EndpointUrlTemplate,
    directory::rules::standalone::ROOT_ACCOUNT_NAME,
    limits::{CELL_OBSERVATION_AGE_MAX, TOKEN_COMMAND_TIMEOUT, hosts::TLS_CERTIFICATE_VALIDITY_DAYS},
    provision::{
        ProvisionError, certifications,
        local::{
            endpoints::{self, LocalEndpointSettings},
            files::node_dir,
            plan::{is_port_free, loopback},
            rollouts::switch_or_roll_back,
        },
    },
    recovery::{
        controller::snapshots,
        snapshot::{DirectorySnapshot, SnapshotError},
    },
    secrets::generate_token,
};

#[cfg(test)]
pub use bulkhead_control_plane::provision::ProvisionConfig;
