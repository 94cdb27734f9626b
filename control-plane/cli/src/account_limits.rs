//! Options for an account's limits, quotas and reservations, and their text output.

use crate::{
    Connection, amount,
    endpoints::{cells, monitoring},
};
use bulkhead_api::Account;
use bulkhead_model::{
    AccountId, AccountLimits, CellId, Limit,
    api::control_plane::{Dimension, Quota, Reservation},
    text::{bytes, count},
};
use clap::Args;
use std::{str::FromStr, time::Duration};
use tokio::time::timeout;

/// How long a command waits for details that it can do without.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

/// The limits to set. An option that is not given changes nothing.
#[derive(Debug, Clone, Default, Args)]
pub struct LimitOptions {
    /// Maximum read requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    read_requests: Option<Setting>,
    /// Maximum write requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    write_requests: Option<Setting>,
    /// Maximum list requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    list_requests: Option<Setting>,
    /// Maximum delete requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    delete_requests: Option<Setting>,
    /// Maximum upload bandwidth per second, such as 100MiB.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    bytes_in: Option<Setting>,
    /// Maximum download bandwidth per second, such as 100MiB.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    bytes_out: Option<Setting>,
    /// Maximum number of concurrent requests.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    concurrent_requests: Option<Setting>,
    /// The account's share of a busy cell, relative to the weights of other accounts.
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
        amount::parse(text).map(|figure| Self(Some(figure))).map_err(|allowed| format!("{allowed}, or `default`"))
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
    /// Storage quota, such as 500GiB, or `none` for no quota.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    bytes: Option<Bound>,
    /// Maximum number of objects, or `none` for no quota.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    objects: Option<Bound>,
    /// Maximum number of buckets, or `none` to apply only the cell's limit.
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
        amount::parse(text).map(|figure| Self(Some(figure))).map_err(|allowed| format!("{allowed}, or `none`"))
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

/// The capacity to reserve for a new account.
#[derive(Debug, Clone, Default, Args)]
pub struct WantedReservation {
    /// Requests per second to reserve in the cell. Default: none.
    #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
    reserve_requests: Option<u64>,
    /// Storage to reserve in the cell. Default: the value of --bytes.
    #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
    reserve_bytes: Option<u64>,
    /// Number of objects to reserve in the cell. Default: the value of --objects.
    #[arg(long, value_name = "N", value_parser = amount::parse, allow_negative_numbers = true)]
    reserve_objects: Option<u64>,
}

impl From<WantedReservation> for Reservation {
    fn from(wanted: WantedReservation) -> Self {
        let WantedReservation { reserve_requests: requests, reserve_bytes: bytes, reserve_objects: objects } = wanted;
        Self { requests, bytes, objects }
    }
}

/// How much an account currently stores.
#[derive(Debug, Clone, Copy)]
pub enum Stored {
    NotRequested,
    Unavailable,
    Known { size: u64, objects: u64 },
}

impl Stored {
    /// Never fails, so that an account can still be shown while its cell is down.
    pub async fn fetch(api: &Connection, account: AccountId) -> Self {
        let Ok(Ok(report)) = timeout(DETAILS_TIMEOUT, api.call(monitoring::ACCOUNT_USAGE.of(&account))).await else {
            return Self::Unavailable;
        };
        let latest = report.accounts.first().and_then(|used| used.sum().pop());
        let (size, objects) = latest.map_or((0, 0), |period| (period.bytes, period.objects));
        Self::Known { size, objects }
    }

    /// Storage, objects and buckets, each in the form `1.0 GiB used, quota 5.0 GiB`.
    pub fn beside_quota(self, account: &Account) -> [String; 3] {
        let [size, objects] = match self {
            Self::NotRequested => [String::new(), String::new()],
            Self::Unavailable => ["usage unavailable, "; 2].map(str::to_owned),
            Self::Known { size, objects } => [format!("{} used, ", bytes(size)), format!("{objects} used, ")],
        };
        [
            (size, account.quota.bytes.map(bytes)),
            (objects, account.quota.objects.map(|quota| quota.to_string())),
            (format!("{} used, ", account.buckets), account.quota.buckets.map(|quota| quota.to_string())),
        ]
        .map(|(used, quota)| quota.map_or_else(|| format!("{used}no quota"), |quota| format!("{used}quota {quota}")))
    }
}

/// Warns if `quota` exceeds the capacity of `cell`. Never fails, because the quota has already been set.
pub async fn quota_warning(api: &Connection, cell: &CellId, quota: &Quota) -> String {
    if quota.bytes.or(quota.objects).is_none() {
        return String::new();
    }
    let Ok(Ok(found)) = timeout(DETAILS_TIMEOUT, api.call(cells::SHOW.of(cell))).await else { return String::new() };
    let warning = |quota: Option<u64>, capacity: u64, show: fn(u64) -> String| {
        // A capacity of 0 means that the blueprint declares none.
        let Some(quota) = quota.filter(|quota| capacity > 0 && *quota > capacity) else { return String::new() };
        let quota = show(quota);
        let capacity = show(capacity);
        format!(
            "Warning: the quota of {quota} exceeds the capacity of cell {cell} ({capacity}). An account cannot span cells.\n"
        )
    };
    warning(quota.bytes, found.capacity.bytes, bytes)
        + &warning(quota.objects, found.capacity.objects, |objects| count(objects, "object"))
}

/// `100 requests/s, 1.0 GiB`
pub fn reserved_text(reserved: &Reservation) -> String {
    let [requests, size, objects] =
        [reserved.requests, reserved.bytes, reserved.objects].map(|amount| amount.filter(|amount| *amount > 0));
    list_or_none([
        requests.map(|rate| count(rate, "request") + "/s"),
        size.map(bytes),
        objects.map(|objects| count(objects, "object")),
    ])
}

/// `1.0 GiB, 2 buckets`
pub fn quota_text(quota: &Quota) -> String {
    list_or_none([
        quota.bytes.map(bytes),
        quota.objects.map(|objects| count(objects, "object")),
        quota.buckets.map(|buckets| count(buckets, "bucket")),
    ])
}

fn list_or_none(parts: [Option<String>; 3]) -> String {
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "none".into() } else { parts.join(", ") }
}

/// `write-requests 50/s, otherwise cell defaults`
pub fn text(account: &Account) -> String {
    let set = |limit: Limit| {
        let value = account.limits.get(limit)?;
        let value = match limit {
            Limit::ReadRequests | Limit::WriteRequests | Limit::ListRequests | Limit::DeleteRequests => {
                format!("{value}/s")
            }
            Limit::BytesIn | Limit::BytesOut => format!("{}/s", bytes(value)),
            Limit::ConcurrentRequests | Limit::Weight => value.to_string(),
        };
        Some(format!("{} {value}", limit.to_string().replace('_', "-")))
    };
    let mut parts: Vec<String> = Limit::ALL.into_iter().filter_map(set).collect();
    parts.push(if parts.is_empty() { "cell defaults" } else { "otherwise cell defaults" }.to_owned());
    parts.join(", ") + if account.limits_in_force { "" } else { " (the cell has not confirmed them yet)" }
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
        assert_eq!(reserved_text(&reserved), "100 requests/s, 7 objects");
        assert_eq!(reserved_text(&Reservation::default()), "none");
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
