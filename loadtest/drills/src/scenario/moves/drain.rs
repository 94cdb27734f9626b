//! Drains the cell of the account that moves, with more accounts in it, retires the cell, and reads everything.

use super::Tenant;
use crate::limits::MOVE_TIMEOUT;
use anyhow::ensure;
use bulkhead_api::CellState;
use bulkhead_loadtest::{
    client::{Condition, PayloadHash, Put, Session, first_bucket},
    clock,
    workload::Content,
};

/// The objects of each account: one in the index, and one in the chunk store.
const OBJECTS: [(&str, u64); 2] = [("small", 100), ("large", 300 << 10)];

pub async fn run(tenant: &Tenant<'_>, accounts: usize) -> anyhow::Result<()> {
    let cluster = &tenant.site.cluster;
    let cell = tenant.cell.as_str();
    cluster.command(&["cell", "close", tenant.other()]).await?;
    let mut sessions = Vec::new();
    for number in 0..accounts {
        let account = tenant.site.account("drained").await?;
        let bucket = format!("drained-{number}");
        ensure!(account.cell == tenant.cell, "an account was placed in a closed cell");
        first_bucket(&account.target, &bucket).await?;
        let mut session = Session::new(account.target, PayloadHash::Signed);
        for (key, len) in OBJECTS {
            let put = Put {
                bucket: &bucket,
                key,
                version: 1,
                content: Content::of(&bucket, 1, len),
                condition: Condition::Always,
            };
            session.put(&put).await.required("writing before the drain")?;
        }
        sessions.push((session, bucket));
    }
    cluster.command(&["cell", "open", tenant.other()]).await?;
    let begun = clock::now();
    let before = cluster.show(&tenant.cell).await?.cell.accounts;
    cluster.command(&["cell", "drain", cell, "--wait=0"]).await?;
    let is_empty = async || cluster.show(&tenant.cell).await.is_ok_and(|shown| shown.cell.state == CellState::Draining);
    let patience = MOVE_TIMEOUT * u32::try_from(1 + accounts / 10)?;
    ensure!(clock::wait_until(patience, is_empty).await, "cell {cell} is not empty after {patience:?}");
    let took = clock::now() - begun;
    cluster.command(&["cell", "retire", cell, "--yes"]).await?;
    tenant.verify().await?;
    let _quiet = tenant.traffic.silence().await;
    for (mut session, bucket) in sessions {
        for (key, len) in OBJECTS {
            session
                .get_verified(&bucket, key, Content::of(&bucket, 1, len))
                .await
                .required("reading after the drain")??;
        }
    }
    println!(
        "cell {cell} with {before} accounts and copies was drained in {took:.1?} and retired; every object is right"
    );
    Ok(())
}
