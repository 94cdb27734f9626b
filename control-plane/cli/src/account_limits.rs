//! Options for an account's limits, quotas and reservations, and their text output.

use crate::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    amount,
    endpoints::{
        accounts::{self, ResourceChange, ResourceSelection},
        cells, monitoring,
    },
    output::key_value_lines,
};
use bulkhead_api::Account;
use bulkhead_model::{
    AccountId, AccountLimits, CellId, LimitKind,
    api::{
        control_plane::{Quota, Reservation, ResourceKind},
        usage::BucketQuota,
    },
    text::{format_bytes, format_count},
};
use clap::Args;
use std::{str::FromStr, time::Duration};
use tokio::time::timeout;

/// How long a command waits for optional information, such as storage usage or cell capacity.
pub(crate) const OPTIONAL_DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

/// The limits to set. An option that is not given changes nothing.
#[derive(Debug, Clone, Default, Args)]
pub struct LimitOptions {
    /// Maximum read requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    read_requests: Option<LimitValue>,
    /// Maximum write requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    write_requests: Option<LimitValue>,
    /// Maximum list requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    list_requests: Option<LimitValue>,
    /// Maximum delete requests per second.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    delete_requests: Option<LimitValue>,
    /// Maximum upload bandwidth per second, such as 100MiB.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    bytes_in: Option<LimitValue>,
    /// Maximum download bandwidth per second, such as 100MiB.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    bytes_out: Option<LimitValue>,
    /// Maximum number of concurrent requests.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    concurrent_requests: Option<LimitValue>,
    /// The account's share of a busy cell, relative to the weights of other accounts.
    #[arg(long, value_name = "N|default", allow_negative_numbers = true)]
    weight: Option<LimitValue>,
}

/// A number, or `None` for the cell's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LimitValue(Option<u64>);

impl FromStr for LimitValue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "default" {
            return Ok(Self(None));
        }
        amount::parse(text).map(|value| Self(Some(value))).map_err(|error| format!("{error}, or `default`"))
    }
}

impl LimitOptions {
    /// Returns `limits` with the specified options applied.
    pub fn apply_to(&self, mut limits: AccountLimits) -> AccountLimits {
        for limit in LimitKind::ALL {
            if let Some(LimitValue(value)) = self.get(limit) {
                limits.set(limit, value);
            }
        }
        limits
    }

    fn get(&self, limit: LimitKind) -> Option<LimitValue> {
        match limit {
            LimitKind::ReadRequests => self.read_requests,
            LimitKind::WriteRequests => self.write_requests,
            LimitKind::ListRequests => self.list_requests,
            LimitKind::DeleteRequests => self.delete_requests,
            LimitKind::BytesIn => self.bytes_in,
            LimitKind::BytesOut => self.bytes_out,
            LimitKind::ConcurrentRequests => self.concurrent_requests,
            LimitKind::Weight => self.weight,
        }
    }
}

/// The quotas to set. An option that is not given changes nothing.
#[derive(Debug, Clone, Default, Args)]
pub struct QuotaOptions {
    /// Storage quota, such as 500GiB, or `none` for no quota.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    bytes: Option<QuotaValue>,
    /// Maximum number of objects, or `none` for no quota.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    objects: Option<QuotaValue>,
    /// Maximum number of buckets, or `none` to apply only the cell's limit.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    buckets: Option<QuotaValue>,
}

/// A number, or `None` for no quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct QuotaValue(Option<u64>);

impl FromStr for QuotaValue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(None));
        }
        amount::parse(text).map(|value| Self(Some(value))).map_err(|error| format!("{error}, or `none`"))
    }
}

impl QuotaOptions {
    /// Returns the resources (bytes or objects) for which the user specified `none`. A new account has no quota for
    /// them, not even its cell's default.
    pub fn unlimited_resources(&self) -> Vec<ResourceKind> {
        let options = [(ResourceKind::Bytes, self.bytes), (ResourceKind::Objects, self.objects)];
        options
            .into_iter()
            .filter(|(_, option)| *option == Some(QuotaValue(None)))
            .map(|(resource, _)| resource)
            .collect()
    }

    /// Returns `quota` with the specified options applied.
    pub fn apply_to(&self, quota: Quota) -> Quota {
        let apply = |option: Option<QuotaValue>, current| option.map_or(current, |QuotaValue(value)| value);
        Quota {
            bytes: apply(self.bytes, quota.bytes),
            objects: apply(self.objects, quota.objects),
            buckets: apply(self.buckets, quota.buckets),
        }
    }

    /// Applies the specified options to the quota of one of the account's buckets, and shows the result.
    pub(crate) async fn set_for_bucket(
        &self,
        api: &Connection,
        account: &AccountRef,
        bucket: String,
    ) -> Result<Output, CliError> {
        let selection = ResourceSelection { buckets: vec![bucket.clone()], ..ResourceSelection::default() };
        let resources = api.call_with_body(accounts::READ_RESOURCES.with_ids(account), &selection).await?;
        let Some(current) = resources.buckets.get(&bucket).map(|settings| settings.quota) else {
            return Err(CliError::Failed(format!("account {account} has no bucket {bucket}")));
        };

        let changed = self.apply_to(Quota { bytes: current.bytes, objects: current.objects, buckets: None });
        let quota = BucketQuota { bytes: changed.bytes, objects: changed.objects };
        if quota != current {
            let change = ResourceChange::SetBucketQuota { bucket: bucket.clone(), quota };
            api.call_with_body(accounts::CHANGE_RESOURCE.with_ids(account), &change).await?;
        }

        Ok(Output::new(key_value_lines(&[("bucket", bucket), ("quota", bucket_quota_text(quota))]), &quota))
    }
}

/// The capacity to reserve for a new account.
#[derive(Debug, Clone, Default, Args)]
pub struct ReservationOptions {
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

impl From<ReservationOptions> for Reservation {
    fn from(options: ReservationOptions) -> Self {
        let ReservationOptions { reserve_requests: requests, reserve_bytes: bytes, reserve_objects: objects } = options;
        Self { requests, bytes, objects }
    }
}

/// How much an account currently stores.
#[derive(Debug, Clone, Copy)]
pub enum StorageUsage {
    NotRequested,
    Unavailable,
    Known { size: u64, objects: u64 },
}

impl StorageUsage {
    /// Fetches the account's latest usage. Returns `Unavailable` on an error or a timeout, so that an account can still
    /// be shown while its cell is down.
    pub async fn fetch(api: &Connection, account: AccountId) -> Self {
        let Ok(Ok(report)) =
            timeout(OPTIONAL_DETAILS_TIMEOUT, api.call(monitoring::ACCOUNT_USAGE.with_ids(&account))).await
        else {
            return Self::Unavailable;
        };
        let latest = report.accounts.first().and_then(|usage| usage.totals_by_period().pop());
        let (size, objects) = latest.map_or((0, 0), |period| (period.bytes, period.objects));
        Self::Known { size, objects }
    }

    /// Formats the storage, object and bucket usage, each in the form `1.0 GiB used, quota 5.0 GiB`.
    pub fn format_with_quota(self, account: &Account) -> [String; 3] {
        let [size, objects] = match self {
            Self::NotRequested => [String::new(), String::new()],
            Self::Unavailable => ["usage unavailable, "; 2].map(str::to_owned),
            Self::Known { size, objects } => [format!("{} used, ", format_bytes(size)), format!("{objects} used, ")],
        };

        [
            (size, account.quota.bytes.map(format_bytes)),
            (objects, account.quota.objects.map(|quota| quota.to_string())),
            (format!("{} used, ", account.bucket_count), account.quota.buckets.map(|quota| quota.to_string())),
        ]
        .map(|(used, quota)| quota.map_or_else(|| format!("{used}no quota"), |quota| format!("{used}quota {quota}")))
    }
}

/// Returns a warning if `quota` exceeds the capacity of `cell`, or else an empty string. Errors are ignored, because
/// the quota has already been set.
pub async fn quota_warning(api: &Connection, cell: &CellId, quota: &Quota) -> String {
    if quota.bytes.or(quota.objects).is_none() {
        return String::new();
    }

    let Ok(Ok(cell_details)) = timeout(OPTIONAL_DETAILS_TIMEOUT, api.call(cells::SHOW.with_ids(cell))).await else {
        return String::new();
    };
    let warning = |quota: Option<u64>, capacity: u64, format_value: fn(u64) -> String| {
        // A capacity of 0 means that the blueprint declares none.
        let Some(quota) = quota.filter(|quota| capacity > 0 && *quota > capacity) else { return String::new() };
        let quota = format_value(quota);
        let capacity = format_value(capacity);
        format!(
            "Warning: the quota of {quota} exceeds the capacity of cell {cell} ({capacity}). An account cannot span \
             cells.\n"
        )
    };

    warning(quota.bytes, cell_details.capacity.bytes, format_bytes)
        + &warning(quota.objects, cell_details.capacity.objects, |objects| format_count(objects, "object"))
}

/// Formats a reservation, such as `100 requests/s, 1.0 GiB`.
pub fn reservation_text(reserved: &Reservation) -> String {
    let [requests, size, objects] =
        [reserved.requests, reserved.bytes, reserved.objects].map(|amount| amount.filter(|amount| *amount > 0));
    list_or_none([
        requests.map(|rate| format_count(rate, "request") + "/s"),
        size.map(format_bytes),
        objects.map(|objects| format_count(objects, "object")),
    ])
}

/// Formats a quota, such as `1.0 GiB, 2 buckets`.
pub fn quota_text(quota: &Quota) -> String {
    list_or_none([
        quota.bytes.map(format_bytes),
        quota.objects.map(|objects| format_count(objects, "object")),
        quota.buckets.map(|buckets| format_count(buckets, "bucket")),
    ])
}

/// Formats the quota of a bucket, such as `1.0 GiB, 100 objects`.
pub fn bucket_quota_text(quota: BucketQuota) -> String {
    quota_text(&Quota { bytes: quota.bytes, objects: quota.objects, buckets: None })
}

fn list_or_none(parts: [Option<String>; 3]) -> String {
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "none".into() } else { parts.join(", ") }
}

/// Formats an account's limits, such as `write-requests 50/s, otherwise cell defaults`.
pub fn limits_text(account: &Account) -> String {
    let format_limit = |limit: LimitKind| {
        let value = account.limits.get(limit)?;
        let value = match limit {
            LimitKind::ReadRequests
            | LimitKind::WriteRequests
            | LimitKind::ListRequests
            | LimitKind::DeleteRequests => {
                format!("{value}/s")
            }
            LimitKind::BytesIn | LimitKind::BytesOut => format!("{}/s", format_bytes(value)),
            LimitKind::ConcurrentRequests | LimitKind::Weight => value.to_string(),
        };

        Some(format!("{} {value}", limit.to_string().replace('_', "-")))
    };

    let mut parts: Vec<String> = LimitKind::ALL.into_iter().filter_map(format_limit).collect();
    parts.push(if parts.is_empty() { "cell defaults" } else { "otherwise cell defaults" }.to_owned());
    parts.join(", ") + if account.limits_applied { "" } else { " (the cell has not confirmed them yet)" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_unlimited_only_if_none_is_specified() {
        let quota_value = |text: &str| Some(text.parse().expect("a valid quota"));
        let options = |bytes, objects| QuotaOptions { bytes, objects, buckets: quota_value("none") };
        assert_eq!(options(None, quota_value("7")).unlimited_resources(), []);
        assert_eq!(
            options(quota_value("none"), quota_value("none")).unlimited_resources(),
            [ResourceKind::Bytes, ResourceKind::Objects]
        );
    }

    #[test]
    fn reservation_text_lists_nonzero_amounts() {
        let reserved = Reservation { requests: Some(100), bytes: Some(0), objects: Some(7) };
        assert_eq!(reservation_text(&reserved), "100 requests/s, 7 objects");
        assert_eq!(reservation_text(&Reservation::default()), "none");
    }

    #[test]
    fn limit_options_set_or_reset_only_specified_limits() {
        let options = LimitOptions {
            write_requests: Some("50".parse().expect("a number")),
            bytes_in: Some("default".parse().expect("`default` is a valid limit")),
            ..LimitOptions::default()
        };

        let before = AccountLimits { bytes_in: Some(1 << 20), list_requests: Some(3), ..AccountLimits::default() };
        let after = AccountLimits { write_requests: Some(50), list_requests: Some(3), ..AccountLimits::default() };
        assert_eq!(options.apply_to(before), after);
        assert!("many".parse::<LimitValue>().is_err() && "-1".parse::<LimitValue>().is_err());
    }
}
