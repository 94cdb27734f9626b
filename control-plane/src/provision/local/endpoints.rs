//! Cell endpoints of a local fleet. DNS answers carry no port, so all nodes use the same ports, each on its own
//! loopback address.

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

/// Debian uses 127.0.1.1 for the machine's host name.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 2, 0);
/// Offsets from the router's port. The control plane uses the same ports, but only on 127.0.0.1.
const HTTP_OFFSET: u16 = 5;
const HTTPS_OFFSET: u16 = 6;

/// The settings that all endpoints share. `dev up` saves them beside the directory of the cells, because an older
/// control plane would reject them in its configuration.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalEndpoints {
    pub router_port: u16,
    pub website_domains: Vec<String>,
    pub certificate: Option<TlsFiles>,
}

/// The address of the node whose internal S3 port is `offset` above the router's port.
pub fn address(offset: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + u32::from(offset))
}

/// Writes the endpoint file of the node with the internal address `s3`, or removes it if the fleet has no endpoints.
///
/// # Errors
/// When a file cannot be read or written.
pub fn configure(cells: &Path, config: &Path, s3: SocketAddr) -> Result<(), ProvisionError> {
    let shared = endpoint_file::read(cells)?.map(|text| toml::from_str::<LocalEndpoints>(&text)).transpose();
    let invalid = |why| ProvisionError::File { file: endpoint_file::path(cells), why: io::Error::other(why) };
    Ok(endpoint_file::write(config, shared.map_err(invalid)?.map(|shared| shared.for_node(s3)).as_deref())?)
}

impl LocalEndpoints {
    #[expect(clippy::disallowed_methods, reason = "toml! unwraps inside")]
    fn for_node(self, s3: SocketAddr) -> String {
        let address = address(s3.port().wrapping_sub(self.router_port));
        let listen = |offset| format!("{address}:{}", self.router_port.saturating_add(offset));
        let mut endpoint = toml! {
            listen = (listen(HTTP_OFFSET))
            website_domains = (self.website_domains)
        };
        if let Some(files) = self.certificate {
            let tls = toml! {
                listen = (listen(HTTPS_OFFSET))
                [[certificates]]
                certificate = (bulkhead_hosting::process::text(&files.certificate))
                key = (bulkhead_hosting::process::text(&files.key))
            };
            endpoint.insert("tls".into(), tls.into());
        }
        to_toml(&toml::Table::from_iter([("endpoint".into(), endpoint.into())]))
    }
}
