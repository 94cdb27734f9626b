//! Configures the cell endpoints (S3 listeners to which clients connect directly) of a fleet on one machine. A DNS
//! response carries no port, so all nodes use the same ports, each on its own loopback address.

use crate::provision::ProvisionError;
use bulkhead_hosting::{endpoint_file, files::to_toml};
use bulkhead_service::tls::TlsFiles;
use serde::{Deserialize, Serialize};
use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};
use toml::toml;

/// The first loopback address that cell endpoints use. It is above 127.0.1.1, which Debian uses for the machine's host
/// name.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 2, 0);
/// The endpoints' ports, as offsets from the router's port. The control plane listens on the same ports, but only on
/// 127.0.0.1.
const HTTP_PORT_OFFSET: u16 = 5;
const HTTPS_PORT_OFFSET: u16 = 6;

/// The settings that all cell endpoints share. `bulkhead dev up` saves them in a separate file next to the cells' file
/// system directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalEndpointSettings {
    pub router_port: u16,
    pub website_domains: Vec<String>,
    pub certificate: Option<TlsFiles>,
}

/// Returns the endpoint address of the node whose internal S3 port is `offset` above the router's port.
pub fn address(offset: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + u32::from(offset))
}

/// Writes the endpoint configuration file of the node that listens on `internal_s3_address`, or removes it if the fleet
/// has no endpoints.
///
/// # Errors
/// Fails if a file cannot be read or written.
pub fn configure(cells_dir: &Path, config_path: &Path, internal_s3_address: SocketAddr) -> Result<(), ProvisionError> {
    let settings =
        endpoint_file::read(cells_dir)?.map(|text| toml::from_str::<LocalEndpointSettings>(&text)).transpose();
    let invalid_file_error =
        |reason| ProvisionError::File { file: endpoint_file::path(cells_dir), reason: io::Error::other(reason) };
    Ok(endpoint_file::write(
        config_path,
        settings.map_err(invalid_file_error)?.map(|settings| settings.node_config_text(internal_s3_address)).as_deref(),
    )?)
}

impl LocalEndpointSettings {
    #[expect(clippy::disallowed_methods, reason = "the `toml!` macro calls `unwrap`")]
    fn node_config_text(self, internal_s3_address: SocketAddr) -> String {
        let address = address(internal_s3_address.port().wrapping_sub(self.router_port));
        let listen = |offset| format!("{address}:{}", self.router_port.saturating_add(offset));
        let mut endpoint = toml! {
            listen = (listen(HTTP_PORT_OFFSET))
            website_domains = (self.website_domains)
        };

        if let Some(files) = self.certificate {
            let tls = toml! {
                listen = (listen(HTTPS_PORT_OFFSET))
                [[certificates]]
                certificate = (bulkhead_hosting::process::path_to_string(&files.certificate))
                key = (bulkhead_hosting::process::path_to_string(&files.key))
            };
            endpoint.insert("tls".into(), tls.into());
        }

        to_toml(&toml::Table::from_iter([("endpoint".into(), endpoint.into())]))
    }
}
