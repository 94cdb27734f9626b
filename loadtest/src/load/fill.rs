//! Writes the objects that exist before a run begins.

use super::{
    engine::Tenant,
    keys::{KeyStatus, KeyTracker, PendingWrite, WriteOutcome},
};
use crate::{
    client::{PayloadSigning, Session},
    driver::{join_tasks, spawn_for_each},
    limits::FILL_CONNECTIONS,
};
use std::sync::Arc;

/// Writes all keys of one account. Failed writes are retried, since nothing is measured yet.
pub async fn fill(tenant: &Arc<Tenant>) -> anyhow::Result<()> {
    let key_count = tenant.keys.count();
    let writers: Vec<(Arc<Tenant>, Session)> = (0..FILL_CONNECTIONS.min(key_count))
        .map(|_| (tenant.clone(), Session::new(tenant.target.clone(), PayloadSigning::Unsigned)))
        .collect();

    let tasks = spawn_for_each(writers, 0..key_count, |(tenant, session), key| Box::pin(write(tenant, session, key)));
    join_tasks(tasks).await.map(drop)
}

async fn write(tenant: &Tenant, session: &mut Session, preferred_key: u32) -> anyhow::Result<()> {
    let PendingWrite { key, version, .. } =
        tenant.keys.begin_write(preferred_key).ok_or_else(|| anyhow::anyhow!("a key has two writers"))?;
    let name = KeyTracker::name(key);
    let content = tenant.group.sizes.content_for(&name, version);
    session.ensure_object(&tenant.bucket, &name, version, content).await.require_ok(&format!("filling {name}"))?;
    tenant.keys.end_write(key, WriteOutcome::Applied(KeyStatus::Version(version)));
    Ok(())
}
