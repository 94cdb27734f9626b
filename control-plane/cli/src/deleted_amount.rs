//! Says how much data a command is about to delete, for its prompt. A failure to find out does not stop the command.

use crate::{
    Connection,
    account_limits::{OPTIONAL_DETAILS_TIMEOUT, StorageUsage},
    account_ref::AccountRef,
    endpoints::{accounts, backups, rewind},
};
use bulkhead_model::{
    AccountId,
    text::{format_bytes, format_count},
};
use tokio::time::timeout;

const UNKNOWN: &str = "an unknown amount of data";

fn format_amount(objects: u64, bytes: u64) -> String {
    format!("{} with {}", format_count(objects, "object"), format_bytes(bytes))
}

pub async fn of_account(api: &Connection, account: &AccountRef) -> String {
    let usage = match api.call(accounts::SHOW.with_ids(account)).await {
        Ok(account) => StorageUsage::fetch(api, account.account_id).await,
        Err(_) => StorageUsage::Unavailable,
    };
    let amount = match usage {
        StorageUsage::Known { size, objects } => format_amount(objects, size),
        StorageUsage::NotRequested | StorageUsage::Unavailable => UNKNOWN.into(),
    };
    format!("The account holds {amount}.")
}

pub async fn of_backups(api: &Connection, account: AccountId) -> String {
    let Ok(stored) = api.call(backups::LIST_STORED_FOR_ACCOUNT.with_ids(&account)).await else {
        return format!("They hold {UNKNOWN}.");
    };
    let target = api.call(backups::OVERVIEW).await.ok().and_then(|overview| overview.target);
    let location = target.map_or_else(|| "The target".into(), |target| target.location);
    let latest = stored.points.iter().max_by_key(|point| point.at);
    let latest = latest.map(|point| format!(" The latest holds {}.", format_amount(point.objects, point.bytes)));
    format!("{location} has {}.{}", format_count(stored.points.len(), "backup"), latest.unwrap_or_default())
}

pub async fn of_undo_log(api: &Connection, account: &AccountRef) -> String {
    let amount = match timeout(OPTIONAL_DETAILS_TIMEOUT, api.call(rewind::UNDO_LOG.with_ids(account))).await {
        Ok(Ok(log)) => format!("{} with {}", format_count(log.records, "record"), format_bytes(log.bytes)),
        Ok(Err(_)) | Err(_) => UNKNOWN.into(),
    };
    format!("The account's whole undo log holds {amount}.")
}
