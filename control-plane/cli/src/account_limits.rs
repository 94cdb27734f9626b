//! Options for the limits and quotas of an account, and how both are printed.

use super::amount;
use bulkhead_model::{
    AccountLimits, Limit,
    api::control_plane::{Account, Dimension, Quota, Reservation},
};
use clap::Args;
use std::str::FromStr;

/// The limits to set. An option that is not given changes nothing.
#[derive(Debug, Clone, Default, Args)]
pub struct LimitOptions {
    /// Reads of objects and settings per second; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    read_requests: Option<Setting>,
    /// Writes of objects, parts and buckets per second; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    write_requests: Option<Setting>,
    /// Listings per second; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    list_requests: Option<Setting>,
    /// Deletions per second; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    delete_requests: Option<Setting>,
    /// Upload bandwidth in bytes per second; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    bytes_in: Option<Setting>,
    /// Download bandwidth in bytes per second; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    bytes_out: Option<Setting>,
    /// Concurrent requests; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    concurrent_requests: Option<Setting>,
    /// Share of a busy cell, relative to the weights of other accounts; `default` for the cell's default.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    weight: Option<Setting>,
}

/// A number, or `None` for the cell's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Setting(Option<u64>);

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "default" {
            return Ok(Self(None));
        }
        amount::parse(text).map(|figure| Self(Some(figure))).map_err(|allowed| format!("{allowed}; or `default`"))
    }
}

impl LimitOptions {
    /// `limits` with the given options applied.
    pub fn over(&self, mut limits: AccountLimits) -> AccountLimits {
        for limit in Limit::ALL {
            if let Some(Setting(to)) = self.of(limit) {
                limits.set(limit, to);
            }
        }
        limits
    }

    fn of(&self, limit: Limit) -> Option<Setting> {
        match limit {
            Limit::ReadRequests => self.read_requests,
            Limit::WriteRequests => self.write_requests,
            Limit::ListRequests => self.list_requests,
            Limit::DeleteRequests => self.delete_requests,
            Limit::BytesIn => self.bytes_in,
            Limit::BytesOut => self.bytes_out,
            Limit::ConcurrentRequests => self.concurrent_requests,
            Limit::Weight => self.weight,
        }
    }
}

/// The quotas to set. An option that is not given changes nothing.
#[derive(Debug, Clone, Default, Args)]
pub struct WantedQuota {
    /// Bytes the account may store; `none` for no limit but the cell's capacity.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    bytes: Option<Bound>,
    /// Objects the account may store; `none` for no limit but the cell's capacity.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    objects: Option<Bound>,
    /// Buckets the account may have; `none` for no limit but the cell's.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    buckets: Option<Bound>,
}

/// A number, or `None` for no quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bound(Option<u64>);

impl FromStr for Bound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(None));
        }
        amount::parse(text).map(|figure| Self(Some(figure))).map_err(|allowed| format!("{allowed}; or `none`"))
    }
}

impl WantedQuota {
    /// The dimensions with `none`: a new account has no quota for them, not even its cell's default.
    pub fn unlimited(&self) -> Vec<Dimension> {
        let said = [(Dimension::Bytes, self.bytes), (Dimension::Objects, self.objects)];
        said.into_iter().filter(|(_, said)| *said == Some(Bound(None))).map(|(dimension, _)| dimension).collect()
    }

    /// `quota` with the given options applied.
    pub fn over(&self, quota: Quota) -> Quota {
        let over = |wanted: Option<Bound>, now| wanted.map_or(now, |Bound(to)| to);
        Quota {
            bytes: over(self.bytes, quota.bytes),
            objects: over(self.objects, quota.objects),
            buckets: over(self.buckets, quota.buckets),
        }
    }
}

/// What the cell of a new account keeps for it.
#[derive(Debug, Clone, Default, Args)]
pub struct WantedReservation {
    /// Requests per second to reserve in the cell. Default: none.
    #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
    reserve_requests: Option<u64>,
    /// Bytes to reserve in the cell. Default: as many as --bytes.
    #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
    reserve_bytes: Option<u64>,
    /// Objects to reserve in the cell. Default: as many as --objects.
    #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
    reserve_objects: Option<u64>,
}

impl From<WantedReservation> for Reservation {
    fn from(wanted: WantedReservation) -> Self {
        let WantedReservation { reserve_requests: requests, reserve_bytes: bytes, reserve_objects: objects } = wanted;
        Self { requests, bytes, objects }
    }
}

/// `requests 100/s; bytes 1024`
pub fn reserved_text(reserved: &Reservation) -> String {
    let all = [("requests", reserved.requests, "/s"), ("bytes", reserved.bytes, ""), ("objects", reserved.objects, "")];
    let some = all.into_iter().filter_map(|(name, to, unit)| Some((name, to.filter(|to| *to > 0)?, unit)));
    let said: Vec<String> = some.map(|(name, to, unit)| format!("{name} {to}{unit}")).collect();
    if said.is_empty() { "nothing".into() } else { said.join("; ") }
}

/// `bytes 1024; buckets 2; the rest as its cell has it`
pub fn quota_text(quota: &Quota) -> String {
    let all = [("bytes", quota.bytes), ("objects", quota.objects), ("buckets", quota.buckets)];
    let mut said: Vec<String> = all.iter().filter_map(|(name, to)| to.map(|to| format!("{name} {to}"))).collect();
    said.push(if said.is_empty() { "none but its cell's" } else { "the rest as its cell has it" }.to_owned());
    said.join("; ")
}

/// `write_requests 50 requests/s; the rest as its cell has it`
pub fn text(account: &Account) -> String {
    let set = |limit: Limit| account.limits.get(limit).map(|to| format!("{limit} {to} {}", limit.unit()));
    let mut said: Vec<String> = Limit::ALL.into_iter().filter_map(set).collect();
    said.push(if said.is_empty() { "all as its cell has them" } else { "the rest as its cell has them" }.to_owned());
    if !account.limits_in_force {
        said.push("the cell has not confirmed them yet".to_owned());
    }
    said.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_account_is_without_a_quota_only_where_that_is_said() {
        let bound = |text: &str| Some(text.parse().expect("a bound"));
        let said = |bytes, objects| WantedQuota { bytes, objects, buckets: bound("none") };
        assert_eq!(said(None, bound("7")).unlimited(), []);
        assert_eq!(said(bound("none"), bound("none")).unlimited(), [Dimension::Bytes, Dimension::Objects]);
    }

    #[test]
    fn a_reservation_names_what_is_kept_for_the_account() {
        let reserved = Reservation { requests: Some(100), bytes: Some(0), objects: Some(7) };
        assert_eq!(reserved_text(&reserved), "requests 100/s; objects 7");
        assert_eq!(reserved_text(&Reservation::default()), "nothing");
    }

    #[test]
    fn what_is_named_is_set_or_given_back_and_the_rest_stays() {
        let wanted = LimitOptions {
            write_requests: Some("50".parse().expect("a number")),
            bytes_in: Some("default".parse().expect("a word")),
            ..LimitOptions::default()
        };
        let before = AccountLimits { bytes_in: Some(1 << 20), list_requests: Some(3), ..AccountLimits::default() };
        let after = AccountLimits { write_requests: Some(50), list_requests: Some(3), ..AccountLimits::default() };
        assert_eq!(wanted.over(before), after);
        assert!("many".parse::<Setting>().is_err() && "-1".parse::<Setting>().is_err());
    }
}
