//! TLS certificates for a local fleet: one that its processes share for mutual TLS, and one for the S3 endpoint. Each has its own CA.
//!
//! The key of a CA is never written to disk, so nobody can issue another certificate.

use super::{DevError, dns, layout::Layout};
use crate::{CliError, limits::DEV_CERTIFICATE_DAYS};
use bulkhead_control_plane::{authority, provision::local::endpoints};
use bulkhead_hosting::{
    files::{private_dir, replace},
    home::tls_files,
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

/// The certificates of the fleet below `data`, if it has any.
pub fn of(data: &Path) -> Option<TlsConfig> {
    let files = tls_files(data);
    // The CA's certificate is written last: if it exists, all files do.
    files.ca.is_file().then_some(files)
}

/// Creates the CA and a certificate for all addresses of the fleet, unless they exist.
///
/// # Errors
/// When the fleet was set up without mutual TLS, or a file cannot be written.
pub fn make(layout: &Layout, clock: &Clock) -> Result<(), CliError> {
    if of(&layout.data).is_some() {
        return Ok(());
    }
    if layout.port_file().is_file() {
        return Err(DevError::Plain { data: layout.data.clone() }.into());
    }
    let hosts: BTreeSet<IpAddr> =
        layout.node_hosts.iter().copied().chain([layout.host, Ipv4Addr::LOCALHOST.into()]).collect();
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    let ca = authority::found(DEV_CERTIFICATE_DAYS, clock)?;
    let identity = authority::issue(&ca.key, "Bulkhead local fleet", &hosts, DEV_CERTIFICATE_DAYS, clock)?;
    let files = tls_files(&layout.data);
    private_dir(&layout.data.join("tls"))?;
    replace(&files.key, &identity.key)?;
    replace(&files.certificate, &identity.certificate)?;
    replace(&files.ca, &ca.certificate)?;
    Ok(())
}

/// The certificate that S3 clients see.
#[derive(Debug, Clone)]
pub struct ForClients {
    pub files: TlsFiles,
    /// The CA that clients must trust.
    pub ca: PathBuf,
}

/// The certificate for S3 clients of the fleet below `data`, if it has one.
pub fn for_clients(data: &Path) -> Option<ForClients> {
    let file = |name: &str| data.join("tls").join(name);
    let files = TlsFiles { certificate: file("s3.crt"), key: file("s3.key") };
    let ca = file("s3-ca.crt");
    ca.is_file().then_some(ForClients { files, ca })
}

/// Creates a CA and a certificate for S3 clients, unless they exist.
///
/// # Errors
/// When a file cannot be written.
pub fn make_for_clients(layout: &Layout, clock: &Clock) -> Result<(), CliError> {
    if for_clients(&layout.data).is_some() {
        return Ok(());
    }
    let mut hosts = vec!["localhost".to_owned(), "*.localhost".to_owned(), layout.host.to_string()];
    hosts.push(format!("*.{}", dns::ZONE));
    // The CA's key is discarded, so the certificate must also cover the endpoints of future nodes.
    hosts.extend((1..=u8::MAX).map(|offset| endpoints::address(offset.into()).to_string()));
    let ca = authority::found(DEV_CERTIFICATE_DAYS, clock)?;
    let identity = authority::issue(&ca.key, "Bulkhead S3", &hosts, DEV_CERTIFICATE_DAYS, clock)?;
    let file = |name: &str| layout.data.join("tls").join(name);
    private_dir(&layout.data.join("tls"))?;
    replace(&file("s3.key"), &identity.key)?;
    replace(&file("s3.crt"), &identity.certificate)?;
    // The last one: if it exists, all files do.
    replace(&file("s3-ca.crt"), &ca.certificate)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::tls::Mutual;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn certificates_are_made_once_and_hold_for_every_address_of_the_fleet() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let hosts = ["10.1.1.1", "10.1.1.2", "10.1.1.3"].map(|host| host.parse().expect("an address"));
        let layout = Layout::resolve(dir.path(), Some(9500)).expect("a new directory").on(&hosts);
        let clock = Clock::system();
        make(&layout, &clock).expect("writable");
        let files = of(&layout.data).expect("made");
        for address in ["127.0.0.1:1", "10.1.1.1:1", "10.1.1.2:1", "10.1.1.3:1"] {
            Mutual::open(&files, &[address.parse().expect("an address")], &clock).expect(address);
        }
        let before = std::fs::read(&files.certificate).expect("written");
        make(&layout, &clock).expect("there");
        assert_eq!(std::fs::read(&files.certificate).expect("written"), before);
        assert_eq!(std::fs::metadata(&files.key).expect("written").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_fleet_that_was_set_up_without_gets_none() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join("port"), "9500\n").expect("writable");
        let layout = Layout::resolve(dir.path(), None).expect("known");
        let error = make(&layout, &Clock::system()).expect_err("it is plain").to_string();
        assert!(error.contains("without mutual TLS") && of(dir.path()).is_none(), "{error}");
    }
}
