//! Writes the objects that exist before a run begins.

use super::{
    engine::AccountState,
    keys::{InFlightWrite, KeyStatus, KeyTracker},
};
use crate::{
    client::{PayloadSigning, Session},
    closed_loop::{join_tasks, spawn_for_each},
    limits::FILL_AND_VERIFY_CONNECTIONS,
    oracle::WriteOutcome,
};
use std::sync::Arc;

/// Writes all keys of one account. Failed writes are retried, since nothing is measured yet.
pub async fn fill(account: &Arc<AccountState>) -> anyhow::Result<()> {
    let key_count = account.keys.count();
    let writers: Vec<(Arc<AccountState>, Session)> = (0..FILL_AND_VERIFY_CONNECTIONS.min(key_count))
        .map(|_| (account.clone(), Session::new(account.target.clone(), PayloadSigning::Unsigned)))
        .collect();

    let tasks = spawn_for_each(writers, 0..key_count, |(account, session), key_number| {
        Box::pin(write(account, session, key_number))
    });
    join_tasks(tasks).await.map(drop)
}

async fn write(account: &AccountState, session: &mut Session, preferred_key_number: u32) -> anyhow::Result<()> {
    let InFlightWrite { key_number, version, .. } =
        account.keys.begin_write(preferred_key_number).ok_or_else(|| anyhow::anyhow!("a key has two writers"))?;
    let key_name = KeyTracker::key_name(key_number);
    let content = account.group.sizes.content_for(&key_name, version);
    session
        .ensure_object(&account.bucket, &key_name, version, content)
        .await
        .require_ok(&format!("filling {key_name}"))?;
    account.keys.end_write(key_number, KeyStatus::Version(version), WriteOutcome::Acknowledged);
    Ok(())
}
