//! Writes the objects that exist before a run begins.

use super::{
    engine::Tenant,
    keys::{KeyStatus, KeyTracker, PendingWrite, WriteOutcome},
};
use crate::{
    client::{PayloadSigning, Session},
    driver::join_tasks,
    limits::FILL_CONNECTIONS,
};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tokio::task::JoinSet;

/// Writes all keys of one account. Failed writes are retried, since nothing is measured yet.
pub async fn fill(tenant: &Arc<Tenant>) -> anyhow::Result<()> {
    let next_key = Arc::new(AtomicU32::new(0));
    let mut writers = JoinSet::new();
    for _ in 0..FILL_CONNECTIONS.min(tenant.keys.count()) {
        let tenant = tenant.clone();
        let next_key = next_key.clone();
        writers.spawn(async move {
            let mut session = Session::new(tenant.target.clone(), PayloadSigning::Unsigned);
            loop {
                let key = next_key.fetch_add(1, Ordering::Relaxed);
                if key >= tenant.keys.count() {
                    return anyhow::Ok(());
                }
                write(&tenant, &mut session, key).await?;
            }
        });
    }

    join_tasks(writers).await.map(drop)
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
