//! The `[dns]` table of the configuration: the zone in which each account has its own name, `ACCOUNT.zone`.
//!
//! With `name_servers`, `bulkhead-dns` resolves the name to the account's cell. With `routers`, the records can be
//! exported instead, and list the account's shuffle shard of the routers ([`bulkhead_model::router_shards`]).

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use bulkhead_model::{AccountId, router_shards, text};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, net::IpAddr};

/// The DNS names of accounts. Without this table none are published.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsConfig {
    /// DNS zone for account names. It must not be under one of the routers' `domains`, whose subdomains are bucket names.
    pub zone: String,
    /// Host names of the `bulkhead-dns` servers, outside the zone. If set, account names resolve to cell endpoints.
    #[serde(default)]
    pub name_servers: Vec<String>,
    /// Number of routers for each account.
    #[serde(default = "hand")]
    pub hand: usize,
    /// How long resolvers may cache an exported record, in seconds.
    #[serde(default = "ttl_seconds")]
    pub ttl_seconds: u32,
    /// The routers with their public addresses, for the records that `bulkhead dns` exports.
    #[serde(default)]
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

fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
    };
    // An account's id and a dot, 13 characters, precede the zone.
    name.len() <= 240 && name.split('.').all(is_label)
}

fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

impl DnsConfig {
    /// Whether `bulkhead-dns` serves the zone, so that names resolve to cell endpoints.
    pub fn is_served(&self) -> bool {
        !self.name_servers.is_empty()
    }

    /// Validates the table. `domains` are the fleet's base domains for buckets, as far as they are known.
    ///
    /// # Errors
    /// Names the setting, its value and what is allowed.
    pub fn validate(&self, domains: &[String]) -> Result<(), String> {
        if !is_domain(&self.zone) {
            let zone = &self.zone;
            return Err(format!(
                "dns.zone is {zone:?}, but must be a domain name that contains only a-z, 0-9, '-' and dots"
            ));
        }
        match (self.is_served(), self.routers.is_empty()) {
            (true, true) => self.validate_served(domains),
            (true, false) => self.validate_served(domains).and(self.validate_routers()),
            (false, false) => self.validate_routers(),
            (false, true) => Err("[dns] requires name_servers for bulkhead-dns, or routers to export records".into()),
        }
    }

    fn validate_served(&self, domains: &[String]) -> Result<(), String> {
        let zone = &self.zone;
        if zone.split('.').any(|label| label.len() == 12 && label.bytes().all(|b| b.is_ascii_digit())) {
            return Err(format!("dns.zone is {zone:?}, but a label of 12 digits would be read as an account ID"));
        }
        if let Some(domain) = domains.iter().find(|domain| is_within(zone, domain)) {
            return Err(format!("dns.zone is {zone:?}, but must be outside {domain:?}, whose subdomains are buckets"));
        }
        if let Some(name) = self.name_servers.iter().find(|name| !is_domain(name) || name.parse::<IpAddr>().is_ok()) {
            return Err(format!("dns.name_servers contains {name:?}; use a host name such as \"ns1.example.org\""));
        }
        if let Some(name) = self.name_servers.iter().find(|name| is_within(name, zone)) {
            return Err(format!("dns.name_servers contains {name:?}, but the names must be outside the zone"));
        }
        Ok(())
    }

    fn validate_routers(&self) -> Result<(), String> {
        let routers = self.routers.len();
        let hand = self.hand;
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
        config.validate(&["s3.example".into()]).map(|()| config)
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
        let served = |zone: &str, server: &str| format!("zone = {zone:?}\nname_servers = [{server:?}]");
        assert!(parse(&served("my-s3.example", "ns.example")).expect("valid").is_served());
        for (text, why) in [
            ("zone = \"a.example\"".into(), "requires name_servers"),
            (served("a.s3.example", "ns.example"), "whose subdomains are buckets"),
            (served("a.123456789012.example", "ns.example"), "read as an account ID"),
            (served("a.example", "ns.a.example"), "outside the zone"),
            (served("a.example", "192.0.2.1"), "use a host name"),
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
