//! `bulkhead import plan`: compares what the source holds with the names, quotas and capacity that the account has.

use super::{
    destination::Target,
    keys::AccountKeys,
    summary::{Estimate, Summary},
};
use crate::{
    CliError,
    endpoints::{
        accounts::{BucketSettings, READ_RESOURCES, ResourceSelection, SELECTED_RESOURCES_MAX},
        buckets as bucket_names, monitoring, placement,
    },
};
use bulkhead_api::Account;
use bulkhead_import::{
    Findings,
    buckets::{self, BucketState, Occupant},
    objects::Totals,
    pass::{Import, PassReport},
    plan::check_clocks,
};
use bulkhead_model::{
    api::{control_plane::ResourceKind, import::BucketImport},
    text::{format_bytes, format_count, format_duration},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Objects are counted as quotas count them: every version and delete marker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Amounts {
    bytes: u64,
    objects: u64,
}

pub async fn run(target: &Target, import: &Import<'_, AccountKeys<'_>>) -> Result<Summary, CliError> {
    let findings = &import.options.findings;
    check_clocks(&import.selection.source, &target.destination, findings).await?;

    let usage = fetch_usage(target).await?;
    let occupants = fetch_occupants(target, &import.selection.buckets).await?;
    let plan = import.plan(&occupants).await?;

    let needed = amounts_to_copy(&plan.report, &usage);
    let new_buckets = plan.report.buckets_in(BucketState::New).filter(|bucket| !occupants.contains_key(&bucket.name));
    check_quota(&target.account, &usage, needed, new_buckets.count() as u64, findings);
    check_capacity(target, needed, findings).await?;

    let copy_time = plan.copy_time.mul_f64(share_to_copy(needed, import.options.progress.totals()));
    let copy_time = apply_rate_limits(&target.account, needed, copy_time, findings);
    let estimate = Estimate { copy_seconds: copy_time.as_secs().max(1), pause_seconds: plan.pause.as_secs().max(1) };
    let conclusion = format!(
        "Would copy {} ({}) into account {}, in about {} if Bulkhead keeps up with the source.\n\
         Writes would pause for about {} at the cutover.\n{}",
        format_count(needed.objects, "version"),
        format_bytes(needed.bytes),
        target.account.display_name,
        format_duration(Duration::from_secs(estimate.copy_seconds)),
        format_duration(Duration::from_secs(estimate.pause_seconds)),
        if findings.counts().errors > 0 {
            "Fix the errors above first."
        } else {
            "To start, run `bulkhead import run`."
        },
    );
    Ok(Summary { estimate: Some(estimate), ..Summary::new(plan.report, conclusion) })
}

/// Returns what each bucket of the account stores.
async fn fetch_usage(target: &Target) -> Result<BTreeMap<String, Amounts>, CliError> {
    let report = target.api.call(monitoring::ACCOUNT_USAGE.with_ids(&target.account.account_id)).await?;

    let mut usage = BTreeMap::new();
    for bucket in report.accounts.into_iter().flat_map(|account| account.buckets) {
        if let Some((name, size)) = bucket.bucket.zip(bucket.current_size) {
            let objects = bucket.periods.last().map_or(0, |period| period.objects);
            usage.insert(name, Amounts { bytes: size.logical_bytes, objects });
        }
    }
    Ok(usage)
}

async fn fetch_occupants(
    target: &Target,
    selected_names: &BTreeSet<String>,
) -> Result<BTreeMap<String, Occupant>, CliError> {
    let Target { api, account, .. } = target;
    let endpoint = || READ_RESOURCES.with_ids(&account.account_id);
    let own_names = api.call_with_body(endpoint(), &ResourceSelection::default()).await?.bucket_names;

    let mut occupants = BTreeMap::new();
    for names in own_names.chunks(SELECTED_RESOURCES_MAX) {
        let selection = ResourceSelection { buckets: names.to_vec(), users: Vec::new(), check_empty: true };
        for (name, settings) in api.call_with_body(endpoint(), &selection).await?.buckets {
            let occupant = match settings {
                BucketSettings { import_source: Some(source), is_importing: is_open, .. } => {
                    Occupant::Import(BucketImport { source, is_open })
                }
                BucketSettings { is_empty: Some(true), .. } => Occupant::EmptyBucket,
                _ => Occupant::FilledBucket,
            };
            occupants.insert(name, occupant);
        }
    }

    for name in selected_names {
        if !occupants.contains_key(name)
            && buckets::check_name(name).is_ok()
            && let Some(claim) = api.call_optional(bucket_names::SHOW.with_ids(name)).await?
            && claim.account != account.account_id
        {
            occupants.insert(name.clone(), Occupant::OtherAccount);
        }
    }
    Ok(occupants)
}

/// Subtracts what earlier runs have copied.
fn amounts_to_copy(report: &PassReport, usage: &BTreeMap<String, Amounts>) -> Amounts {
    let mut needed = Amounts::default();
    for bucket in report.buckets_in(BucketState::New).chain(report.buckets_in(BucketState::Open)) {
        let present = usage.get(&bucket.name).copied().unwrap_or_default();
        needed.bytes += bucket.totals.bytes.saturating_sub(present.bytes);
        needed.objects += (bucket.totals.versions + bucket.totals.delete_markers).saturating_sub(present.objects);
    }
    needed
}

/// The part of the source that is still to be copied, from 0 to 1.
fn share_to_copy(needed: Amounts, source: Totals) -> f64 {
    let share = |part: u64, total: u64| part as f64 / total.max(part).max(1) as f64;
    share(needed.bytes, source.bytes).max(share(needed.objects, source.versions + source.delete_markers))
}

fn check_quota(
    account: &Account,
    usage: &BTreeMap<String, Amounts>,
    needed: Amounts,
    new_buckets: u64,
    findings: &Findings,
) {
    let bytes = needed.bytes + usage.values().map(|amounts| amounts.bytes).sum::<u64>();
    let objects = needed.objects + usage.values().map(|amounts| amounts.objects).sum::<u64>();

    let check = |flag: &str, quota: Option<u64>, total: u64, format: fn(u64) -> String| {
        let Some(quota) = quota.filter(|quota| total > *quota) else { return };
        let command = format!("bulkhead account quota {} --{flag} N", account.account_id);
        let amounts = format!("{}, but may have only {}", format(total), format(quota));
        findings.error("quota", format!("the account would have {amounts}. Raise the quota with `{command}`"));
    };
    check("bytes", account.quota.bytes, bytes, format_bytes);
    check("objects", account.quota.objects, objects, |count| format_count(count, "object"));
    check("buckets", account.quota.buckets, account.bucket_count + new_buckets, |count| format_count(count, "bucket"));
}

async fn check_capacity(target: &Target, needed: Amounts, findings: &Findings) -> Result<(), CliError> {
    let Account { cell, reserved, .. } = &target.account;
    let fleet = target.api.call(placement::FLEET).await?;
    let dimensions = fleet.cells.iter().filter(|other| other.cell == *cell).flat_map(|cell| &cell.dimensions);

    // A capacity of 0 means that the blueprint declares none.
    for usage in dimensions.filter(|usage| usage.capacity > 0) {
        let (amount, reservation, format): (u64, _, fn(u64) -> String) = match usage.dimension {
            ResourceKind::Bytes => (needed.bytes, reserved.bytes, format_bytes),
            ResourceKind::Objects => (needed.objects, reserved.objects, |count| format_count(count, "object")),
            ResourceKind::Accounts | ResourceKind::Requests => continue,
        };

        // The cell's usage includes the account's own reservation.
        let free = usage.capacity.saturating_sub(usage.used.saturating_sub(reservation.unwrap_or(0)));
        if amount > free {
            let amounts = format!("needs {}, but the cell has room for only {}", format(amount), format(free));
            findings
                .error(format!("cell {cell}"), format!("the import {amounts}. Use a larger cell, or fewer buckets"));
        }
    }
    Ok(())
}

/// Returns the time for the copy if the account's limits make it longer than `copy_time`.
fn apply_rate_limits(account: &Account, needed: Amounts, mut copy_time: Duration, findings: &Findings) -> Duration {
    let limits = account.limits;
    let unlimited_time = copy_time;
    for (flag, limit, amount) in
        [("bytes-in", limits.bytes_in, needed.bytes), ("write-requests", limits.write_requests, needed.objects)]
    {
        let Some(time) = limit.and_then(|limit| amount.checked_div(limit)).map(Duration::from_secs) else { continue };
        if time > unlimited_time {
            let command = format!("bulkhead account limits {} --{flag} N", account.account_id);
            let time = format_duration(time);
            findings.warning("rate limit", format!("slows the copy to {time} or more. Raise it with `{command}`"));
        }
        copy_time = copy_time.max(time);
    }
    copy_time
}
