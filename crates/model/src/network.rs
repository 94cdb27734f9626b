//! IP address ranges in CIDR notation, as used in policies and configuration.

use std::net::IpAddr;

/// A range such as `192.0.2.0/24`, or one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpNetwork {
    base: IpAddr,
    prefix_len: u32,
}

impl IpNetwork {
    /// Parses an address with an optional prefix length.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix_len) = match text.split_once('/') {
            Some((address, prefix_len)) => (address, Some(prefix_len)),
            None => (text, None),
        };

        let base: IpAddr = address.parse().ok()?;
        let max_prefix_len = if base.is_ipv4() { 32 } else { 128 };
        let prefix_len = prefix_len.map_or(Some(max_prefix_len), |prefix_len| {
            prefix_len.parse().ok().filter(|prefix_len| *prefix_len <= max_prefix_len)
        })?;
        Some(Self { base, prefix_len })
    }

    /// Whether the range contains this address. An IPv4-mapped IPv6 address is treated as its IPv4 address.
    pub fn contains(self, address: IpAddr) -> bool {
        match (self.base, address.to_canonical()) {
            (IpAddr::V4(base), IpAddr::V4(address)) => {
                has_same_prefix(base.to_bits().into(), address.to_bits().into(), 32 - self.prefix_len)
            }
            (IpAddr::V6(base), IpAddr::V6(address)) => {
                has_same_prefix(base.to_bits(), address.to_bits(), 128 - self.prefix_len)
            }
            (_, _) => false,
        }
    }

    /// Whether the range is so large that S3 considers a policy that allows it to be public.
    pub fn is_considered_public(self) -> bool {
        self.prefix_len < if self.base.is_ipv4() { 8 } else { 32 }
    }
}

/// Whether two addresses are equal except for their last `host_bits` bits.
fn has_same_prefix(a: u128, b: u128, host_bits: u32) -> bool {
    a.checked_shr(host_bits) == b.checked_shr(host_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_contains_addresses_with_its_prefix() {
        for (network, address, expected) in [
            ("192.0.2.0/24", "192.0.2.7", true),
            ("192.0.2.0/24", "192.0.3.7", false),
            ("192.0.2.7", "192.0.2.7", true),
            ("0.0.0.0/0", "192.0.3.7", true),
            ("192.0.2.0/24", "::ffff:192.0.2.7", true),
            ("2001:db8::/32", "2001:db8::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
            ("::/0", "192.0.3.7", false),
        ] {
            let range = IpNetwork::parse(network).expect(network);
            assert_eq!(range.contains(address.parse().expect(address)), expected, "{network} {address}");
        }

        for invalid in ["192.0.2.0/33", "192.0.2", "192.0.2.0/x", ""] {
            assert_eq!(IpNetwork::parse(invalid), None, "{invalid}");
        }
    }
}
