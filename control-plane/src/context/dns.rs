//! The `[dns]` table of the configuration: the zone in which each account has its own name, `ACCOUNT.zone`.
//!
//! If `name_servers` is set, `bulkhead-dns` resolves the name to the account's cell. If `routers` is set, DNS records
//! can be exported to another DNS service instead. They list the subset of the routers that shuffle sharding assigns to
//! the account ([`bulkhead_model::router_shards`]).

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use bulkhead_model::{AccountId, router_shards, text};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, net::IpAddr};

/// The DNS names of accounts. No names are published if this table is omitted.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsConfig {
    /// DNS zone for account names. It must not be under one of the routers' `domains`, whose subdomains are bucket
    /// names.
    pub zone: String,
    /// Host names of the `bulkhead-dns` servers, outside the zone. If set, account names resolve to cell endpoints.
    #[serde(default)]
    pub name_servers: Vec<String>,
    /// Lets routers publish ACME challenges, and so obtain a certificate for all names in the zone.
    #[serde(default)]
    pub allow_acme_challenges: bool,
    /// Makes `_acme-challenge.ZONE` an alias of this name, at which another ACME client publishes its challenges.
    /// Routers then cannot obtain the zone's certificate.
    pub acme_challenge_cname: Option<String>,
    /// Number of routers for each account.
    #[serde(default = "default_routers_per_account")]
    #[serde(rename = "hand")]
    pub routers_per_account: usize,
    /// How long resolvers may cache an exported record, in seconds.
    #[serde(default = "default_ttl_seconds")]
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

fn default_routers_per_account() -> usize {
    2
}

fn default_ttl_seconds() -> u32 {
    60
}

fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
    };
    // A DNS name has at most 253 characters. Leave 13 for the account id and the dot that precede the zone.
    name.len() <= 240 && name.split('.').all(is_label)
}

fn is_in_domain(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

impl DnsConfig {
    /// Whether `bulkhead-dns` serves the zone, so that names resolve to cell endpoints.
    pub fn has_name_servers(&self) -> bool {
        !self.name_servers.is_empty()
    }

    /// Validates the `[dns]` table. `domains` are the domains whose subdomains are the fleet's bucket names.
    ///
    /// # Errors
    /// Fails if a setting is invalid. The message gives the setting, its value and the allowed values.
    pub fn validate(&self, domains: &[String]) -> Result<(), String> {
        if !is_domain(&self.zone) {
            let zone = &self.zone;
            return Err(format!(
                "dns.zone is {zone:?}, but must be a domain name that contains only a-z, 0-9, '-' and dots"
            ));
        }

        match (self.has_name_servers(), self.routers.is_empty()) {
            (true, true) => self.validate_zone_and_name_servers(domains),
            (true, false) => self.validate_zone_and_name_servers(domains).and(self.validate_routers()),
            (false, false) => self.validate_routers(),
            (false, true) => Err("[dns] requires name_servers for bulkhead-dns, or routers to export records".into()),
        }
    }

    fn validate_zone_and_name_servers(&self, domains: &[String]) -> Result<(), String> {
        let zone = &self.zone;
        if zone.split('.').any(|label| label.len() == 12 && label.bytes().all(|b| b.is_ascii_digit())) {
            return Err(format!("dns.zone is {zone:?}, but a label of 12 digits would be read as an account ID"));
        }
        if let Some(domain) = domains.iter().find(|domain| is_in_domain(zone, domain)) {
            return Err(format!("dns.zone is {zone:?}, but must be outside {domain:?}, whose subdomains are buckets"));
        }
        if let Some(name) = self.name_servers.iter().find(|name| !is_domain(name) || name.parse::<IpAddr>().is_ok()) {
            return Err(format!("dns.name_servers contains {name:?}; use a host name such as \"ns1.example.org\""));
        }
        if let Some(name) = self.name_servers.iter().find(|name| is_in_domain(name, zone)) {
            return Err(format!("dns.name_servers contains {name:?}, but the names must be outside the zone"));
        }
        if let Some(name) = &self.acme_challenge_cname
            && (!is_domain(&name.replace('_', "x")) || is_in_domain(name, zone))
        {
            return Err(format!("dns.acme_challenge_cname is {name:?}, but must be a domain name outside the zone"));
        }
        Ok(())
    }

    fn validate_routers(&self) -> Result<(), String> {
        let router_count = self.routers.len();
        let routers_per_account = self.routers_per_account;
        if !(1..=router_count).contains(&routers_per_account) {
            return Err(format!(
                "dns.hand is {routers_per_account}, but must be from 1 to {router_count}, the number of dns.routers"
            ));
        }

        let names: BTreeSet<&str> = self.routers.iter().map(AsRef::as_ref).collect();
        if names.len() != router_count {
            return Err(format!(
                "dns.routers contains duplicates: {router_count} entries, but only {}",
                text::format_count(names.len(), "distinct name")
            ));
        }

        let families: BTreeSet<bool> = self.routers.iter().map(|router| router.address.is_ipv4()).collect();
        if families.len() != 1 {
            return Err(
                "dns.routers mixes IPv4 and IPv6; use one address family, so that a client can reach all of its routers"
                    .into(),
            );
        }

        Ok(())
    }

    /// The DNS name of an account.
    pub fn account_dns_name(&self, account: AccountId) -> String {
        format!("{account}.{}", self.zone)
    }

    /// The router addresses of an account, the preferred one first.
    pub fn router_addresses(&self, account: AccountId) -> Vec<IpAddr> {
        router_shards::routers_for_account(account, &self.routers, self.routers_per_account)
            .into_iter()
            .map(|router| router.address)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<DnsConfig, String> {
        let config: DnsConfig = toml::from_str(text).map_err(|error| error.to_string())?;
        config.validate(&["s3.example".into()]).map(|()| config)
    }

    fn routers_toml(addresses: &[&str]) -> String {
        let row = |(n, address): (usize, &&str)| {
            format!("[[routers]]\nname = \"router-{}\"\naddress = \"{address}\"\n", n + 1)
        };
        addresses.iter().enumerate().map(row).collect()
    }

    #[test]
    fn account_name_resolves_to_its_assigned_routers() {
        let three_routers = routers_toml(&["192.0.2.1", "192.0.2.2", "192.0.2.3"]);
        let config = parse(&format!("zone = \"a.example.org\"\n{three_routers}")).expect("valid");
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        assert_eq!(config.account_dns_name(account), format!("{account}.a.example.org"));

        let assigned_routers = router_shards::routers_for_account(account, &["router-1", "router-2", "router-3"], 2);
        let expected: Vec<IpAddr> = assigned_routers
            .iter()
            .map(|name| name.replace("router-", "192.0.2.").parse().expect("an address"))
            .collect();

        assert_eq!(config.router_addresses(account), expected);
        assert_eq!(expected.len(), 2);
    }

    #[test]
    fn invalid_dns_config_is_rejected_with_reason() {
        let two_routers = routers_toml(&["192.0.2.1", "192.0.2.2"]);
        let name_server_config = |zone: &str, server: &str| format!("zone = {zone:?}\nname_servers = [{server:?}]");
        assert!(parse(&name_server_config("my-s3.example", "ns.example")).expect("valid").has_name_servers());
        for (text, reason) in [
            ("zone = \"a.example\"".into(), "requires name_servers"),
            (name_server_config("a.s3.example", "ns.example"), "whose subdomains are buckets"),
            (name_server_config("a.123456789012.example", "ns.example"), "read as an account ID"),
            (name_server_config("a.example", "ns.a.example"), "outside the zone"),
            (name_server_config("a.example", "192.0.2.1"), "use a host name"),
            (name_server_config("a.example", "ns.example") + "\nacme_challenge_cname = 'b.a.example'", "cname is"),
            (name_server_config("a.example", "ns.example") + "\nacme_challenge_cname = 'b..example'", "cname is"),
            (format!("zone = \"A.example\"\n{two_routers}"), "dns.zone is \"A.example\""),
            (format!("zone = \"\"\n{two_routers}"), "dns.zone is \"\""),
            (format!("zone = \"a.example\"\nhand = 3\n{two_routers}"), "dns.hand is 3, but must be from 1 to 2"),
            (format!("zone = \"a.example\"\nhand = 0\n{two_routers}"), "dns.hand is 0"),
            (format!("zone = \"a.example\"\n{}", two_routers.replace("router-2", "router-1")), "only 1 distinct"),
            (
                format!("zone = \"a.example\"\n{}", two_routers.replace("192.0.2.2", "2001:db8::2")),
                "mixes IPv4 and IPv6",
            ),
        ] {
            let error = parse(&text).expect_err("the configuration is rejected");
            assert!(error.contains(reason), "{error}");
        }
    }
}
