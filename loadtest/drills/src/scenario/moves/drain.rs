//! Adds accounts to the cell of the moved account, drains and retires that cell, and then verifies every object.

use super::Tenant;
use crate::limits::MOVE_TIMEOUT;
use anyhow::ensure;
use bulkhead_api::CellState;
use bulkhead_loadtest::{
    client::{Condition, PayloadHash, Put, Session, create_first_bucket},
    clock,
    workload::Content,
};

/// The objects of each account: one in the index, and one in the chunk store.
const OBJECTS: [(&str, u64); 2] = [("small", 100), ("large", 300 << 10)];

pub async fn run(tenant: &Tenant<'_>, account_count: usize) -> anyhow::Result<()> {
    let cluster = &tenant.site.cluster;
    let cell = tenant.cell.as_str();
    cluster.command(&["cell", "close", tenant.other_cell()]).await?;

    let mut sessions = Vec::new();
    for number in 0..account_count {
        let account = tenant.site.create_account("drained").await?;
        let bucket = format!("drained-{number}");
        ensure!(account.cell == tenant.cell, "an account was placed in a closed cell");
        create_first_bucket(&account.target, &bucket).await?;

        let mut session = Session::new(account.target, PayloadHash::Signed);
        for (key, len) in OBJECTS {
            let put = Put {
                bucket: &bucket,
                key,
                version: 1,
                content: Content::new(&bucket, 1, len),
                condition: Condition::Always,
            };
            session.put(&put).await.required("writing before the drain")?;
        }

        sessions.push((session, bucket));
    }

    cluster.command(&["cell", "open", tenant.other_cell()]).await?;
    let started_at = clock::now();
    let accounts_before = cluster.cell_details(&tenant.cell).await?.cell.accounts;
    cluster.command(&["cell", "drain", cell, "--wait=0"]).await?;

    let is_empty = async || {
        cluster.cell_details(&tenant.cell).await.is_ok_and(|details| details.cell.state == CellState::Draining)
    };
    let timeout = MOVE_TIMEOUT * u32::try_from(1 + account_count / 10)?;
    ensure!(clock::wait_until(timeout, is_empty).await, "cell {cell} is not empty after {timeout:?}");

    let elapsed = clock::now() - started_at;
    cluster.command(&["cell", "retire", cell, "--yes"]).await?;
    tenant.verify().await?;

    let _pause_guard = tenant.traffic.pause().await;
    for (mut session, bucket) in sessions {
        for (key, len) in OBJECTS {
            session
                .get_verified(&bucket, key, Content::new(&bucket, 1, len))
                .await
                .required("reading after the drain")??;
        }
    }

    println!(
        "cell {cell} with {accounts_before} accounts and copies was drained in {elapsed:.1?} and retired; every object \
         is right"
    );
    Ok(())
}
