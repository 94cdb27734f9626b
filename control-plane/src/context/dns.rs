//! The `[dns]` table of the configuration: the routers, and the names under which they are published.
//!
//! Each account has its own name, `ACCOUNT.zone`, that resolves to its shuffle shard of the routers ([`bulkhead_model::router_shards`]): when one account's routers
//! go down, hardly any other account loses all of its own.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use bulkhead_model::{AccountId, router_shards, text};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, net::IpAddr};

/// DNS names under which tenants find their routers. Without this table none are published.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsConfig {
    /// DNS zone for account names. It must not be under one of the routers' `domains`, whose subdomains are bucket names.
    pub zone: String,
    /// Number of routers for each account.
    #[serde(default = "hand")]
    pub hand: usize,
    /// How long resolvers may cache an answer, in seconds.
    #[serde(default = "ttl_seconds")]
    pub ttl_seconds: u32,
    /// The routers with their public addresses.
    pub routers: Vec<PublishedRouter>,
}

/// A router with its public address.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishedRouter {
    /// The router's name. Accounts are assigned to routers by name, so keep it when the address changes.
    pub name: String,
    pub address: IpAddr,
}

impl AsRef<str> for PublishedRouter {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

fn hand() -> usize {
    2
}

fn ttl_seconds() -> u32 {
    60
}

impl DnsConfig {
    /// Validates the table.
    ///
    /// # Errors
    /// Names the setting, its value and what is allowed.
    pub fn validate(&self) -> Result<(), String> {
        let label = |label: &str| {
            (1..=63).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        };
        // An account's id and a dot, 13 characters, precede the zone.
        if self.zone.len() > 240 || !self.zone.split('.').all(label) {
            let zone = &self.zone;
            return Err(format!(
                "dns.zone is {zone:?}, but must be a domain name that contains only a-z, 0-9, '-' and dots"
            ));
        }
        let (routers, hand) = (self.routers.len(), self.hand);
        if !(1..=routers).contains(&hand) {
            return Err(format!("dns.hand is {hand}, but must be from 1 to {routers}, the number of dns.routers"));
        }
        let names: BTreeSet<&str> = self.routers.iter().map(AsRef::as_ref).collect();
        if names.len() != routers {
            return Err(format!(
                "dns.routers contains duplicates: {routers} entries, but only {}",
                text::count(names.len(), "distinct name")
            ));
        }
        let families: BTreeSet<bool> = self.routers.iter().map(|router| router.address.is_ipv4()).collect();
        if families.len() != 1 {
            return Err(
                "dns.routers mixes IPv4 and IPv6; use one address family, so that a client can reach all of its routers".into()
            );
        }
        Ok(())
    }

    /// The DNS name of an account.
    pub fn name(&self, account: AccountId) -> String {
        format!("{account}.{}", self.zone)
    }

    /// The router addresses of an account, the preferred one first.
    pub fn addresses(&self, account: AccountId) -> Vec<IpAddr> {
        router_shards::routers_of(account, &self.routers, self.hand).into_iter().map(|router| router.address).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<DnsConfig, String> {
        let config: DnsConfig = toml::from_str(text).map_err(|error| error.to_string())?;
        config.validate().map(|()| config)
    }

    fn routers(addresses: &[&str]) -> String {
        let row = |(n, address): (usize, &&str)| {
            format!("[[routers]]\nname = \"router-{}\"\naddress = \"{address}\"\n", n + 1)
        };
        addresses.iter().enumerate().map(row).collect()
    }

    #[test]
    fn an_account_s_name_leads_to_its_hand() {
        let three = routers(&["192.0.2.1", "192.0.2.2", "192.0.2.3"]);
        let config = parse(&format!("zone = \"a.example.org\"\n{three}")).expect("valid");
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        assert_eq!(config.name(account), format!("{account}.a.example.org"));
        let dealt = router_shards::routers_of(account, &["router-1", "router-2", "router-3"], 2);
        let expected: Vec<IpAddr> =
            dealt.iter().map(|name| name.replace("router-", "192.0.2.").parse().expect("an address")).collect();
        assert_eq!(config.addresses(account), expected);
        assert_eq!(expected.len(), 2);
    }

    #[test]
    fn what_cannot_be_published_is_refused_with_the_reason() {
        let two = routers(&["192.0.2.1", "192.0.2.2"]);
        for (text, why) in [
            (format!("zone = \"A.example\"\n{two}"), "dns.zone is \"A.example\""),
            (format!("zone = \"\"\n{two}"), "dns.zone is \"\""),
            (format!("zone = \"a.example\"\nhand = 3\n{two}"), "dns.hand is 3, but must be from 1 to 2"),
            (format!("zone = \"a.example\"\nhand = 0\n{two}"), "dns.hand is 0"),
            (format!("zone = \"a.example\"\n{}", two.replace("router-2", "router-1")), "only 1 distinct"),
            (format!("zone = \"a.example\"\n{}", two.replace("192.0.2.2", "2001:db8::2")), "mixes IPv4 and IPv6"),
        ] {
            let refused = parse(&text).expect_err("refused");
            assert!(refused.contains(why), "{refused}");
        }
    }
}
