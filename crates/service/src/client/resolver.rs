//! Resolves host names, and optionally rejects those that resolve to local addresses. The connection uses the addresses
//! that were checked, so a second DNS answer cannot replace them.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

/// A DNS resolver. The variant determines which addresses a name may resolve to. An IP address in a URL is not
/// resolved, and therefore not checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resolver {
    Unrestricted,
    /// Only `localhost` may resolve to loopback, and no name may resolve to any other [local](is_local_address)
    /// address.
    RejectLocal,
}

impl Resolver {
    pub(super) async fn resolve(self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }

        let addresses: Vec<_> = tokio::net::lookup_host((host, port)).await?.collect();
        if self == Self::RejectLocal && !addresses.iter().all(|address| is_allowed(host, address.ip())) {
            return Err(io::Error::other("the host name resolves to an address that is not allowed"));
        }
        Ok(addresses)
    }
}

fn is_allowed(name: &str, address: IpAddr) -> bool {
    if name.eq_ignore_ascii_case("localhost") { address.is_loopback() } else { !is_local_address(address) }
}

/// Whether the address is loopback, link-local, or in the IPv6 range of EC2's metadata services.
pub(super) fn is_local_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.is_unspecified(),
        IpAddr::V6(ip) => {
            ip.is_loopback()
                || ip.is_unicast_link_local()
                || ip.is_unspecified()
                || ip.segments().starts_with(&[0xfd00, 0xec2])
        }
    }
}
