//! TLS certificates for a local fleet: one that its processes share for mutual TLS, and one for the S3 endpoint. Each
//! has its own CA.
//!
//! The key of a CA is never written to disk, so no further certificates can be issued.

use super::{LocalFleetError, dns, layout::FleetLayout};
use crate::{
    CliError,
    limits::DEV_CERTIFICATE_VALIDITY_DAYS,
    server_code::{certificate_authority, endpoints},
};
use bulkhead_hosting::{
    files::{create_private_dir, write_atomically},
    host_dir::tls_files,
};
use bulkhead_service::{
    env::Clock,
    tls::{TlsConfig, TlsFiles},
};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

/// Returns the mutual TLS files of the fleet in `data_dir`, if they exist.
pub fn find_for_mutual_tls(data_dir: &Path) -> Option<TlsConfig> {
    let files = tls_files(data_dir);
    // The CA's certificate is written last: if it exists, all files do.
    files.ca.is_file().then_some(files)
}

/// Creates the CA and a certificate for all addresses of the fleet, unless they exist.
///
/// # Errors
/// Fails if the fleet was set up without mutual TLS, or a file cannot be written.
pub fn create_for_mutual_tls(layout: &FleetLayout, clock: &Clock) -> Result<(), CliError> {
    if find_for_mutual_tls(&layout.data_dir).is_some() {
        return Ok(());
    }
    if layout.port_file().is_file() {
        return Err(LocalFleetError::SetUpWithoutMutualTls { data_dir: layout.data_dir.clone() }.into());
    }

    let hosts: BTreeSet<IpAddr> =
        layout.cell_node_ips.iter().copied().chain([layout.listen_ip, Ipv4Addr::LOCALHOST.into()]).collect();
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    let ca = certificate_authority::create_ca(DEV_CERTIFICATE_VALIDITY_DAYS, clock)?;
    let issued_certificate =
        certificate_authority::issue(&ca.key, "Bulkhead local fleet", &hosts, DEV_CERTIFICATE_VALIDITY_DAYS, clock)?;
    let files = tls_files(&layout.data_dir);
    create_private_dir(&layout.data_dir.join("tls"))?;
    write_atomically(&files.key, &issued_certificate.key)?;
    write_atomically(&files.certificate, &issued_certificate.certificate)?;
    write_atomically(&files.ca, &ca.certificate)?;
    Ok(())
}

/// The server certificate of the S3 endpoint.
#[derive(Debug, Clone)]
pub struct S3Certificate {
    pub files: TlsFiles,
    /// The CA that clients must trust.
    pub ca: PathBuf,
}

/// Returns the S3 endpoint's certificate for the fleet in `data_dir`, if it exists.
pub fn find_for_s3(data_dir: &Path) -> Option<S3Certificate> {
    let tls_path = |name: &str| data_dir.join("tls").join(name);
    let files = TlsFiles { certificate: tls_path("s3.crt"), key: tls_path("s3.key") };
    let ca = tls_path("s3-ca.crt");
    ca.is_file().then_some(S3Certificate { files, ca })
}

/// Creates a CA and a certificate for S3 clients, unless they exist.
///
/// # Errors
/// Fails if a file cannot be written.
pub fn create_for_s3(layout: &FleetLayout, clock: &Clock) -> Result<(), CliError> {
    if find_for_s3(&layout.data_dir).is_some() {
        return Ok(());
    }

    let mut hosts = vec!["localhost".to_owned(), "*.localhost".to_owned(), layout.listen_ip.to_string()];
    hosts.push(format!("*.{}", dns::ZONE));
    // The CA's key is discarded, so the certificate must also cover the cell endpoint addresses of nodes that do not
    // exist yet.
    hosts.extend((1..=u8::MAX).map(|offset| endpoints::address(offset.into()).to_string()));

    let ca = certificate_authority::create_ca(DEV_CERTIFICATE_VALIDITY_DAYS, clock)?;
    let issued_certificate =
        certificate_authority::issue(&ca.key, "Bulkhead S3", &hosts, DEV_CERTIFICATE_VALIDITY_DAYS, clock)?;
    let tls_path = |name: &str| layout.data_dir.join("tls").join(name);
    create_private_dir(&layout.data_dir.join("tls"))?;
    write_atomically(&tls_path("s3.key"), &issued_certificate.key)?;
    write_atomically(&tls_path("s3.crt"), &issued_certificate.certificate)?;

    // The CA's certificate is written last, so if it exists, all files do.
    write_atomically(&tls_path("s3-ca.crt"), &ca.certificate)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::tls::MutualTls;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn certificates_are_created_once_and_cover_all_fleet_addresses() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let hosts = ["10.1.1.1", "10.1.1.2", "10.1.1.3"].map(|host| host.parse().expect("an address"));
        let layout = FleetLayout::resolve(dir.path(), Some(9500)).expect("a valid layout").with_listen_ips(&hosts);
        let clock = Clock::system();
        create_for_mutual_tls(&layout, &clock).expect("writable");

        let files = find_for_mutual_tls(&layout.data_dir).expect("the certificates were created");
        for address in ["127.0.0.1:1", "10.1.1.1:1", "10.1.1.2:1", "10.1.1.3:1"] {
            MutualTls::open(&files, &[address.parse().expect("an address")], &clock).expect(address);
        }

        let original_certificate = std::fs::read(&files.certificate).expect("written");
        create_for_mutual_tls(&layout, &clock).expect("a second call succeeds without replacing the certificates");
        assert_eq!(std::fs::read(&files.certificate).expect("written"), original_certificate);
        assert_eq!(std::fs::metadata(&files.key).expect("written").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn mutual_tls_cannot_be_added_to_existing_fleet() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join("port"), "9500\n").expect("writable");
        let layout = FleetLayout::resolve(dir.path(), None).expect("the saved port is valid");
        let error = create_for_mutual_tls(&layout, &Clock::system())
            .expect_err("the fleet was set up without mutual TLS")
            .to_string();
        assert!(error.contains("without mutual TLS") && find_for_mutual_tls(dir.path()).is_none(), "{error}");
    }
}
