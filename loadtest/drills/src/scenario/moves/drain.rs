//! Adds accounts to the cell of the moved account, drains and retires that cell, and then verifies every object.

use super::MovingTenant;
use crate::limits::MOVE_TIMEOUT;
use anyhow::ensure;
use bulkhead_api::CellState;
use bulkhead_loadtest::{
    client::{PayloadSigning, PutRequest, Session, WriteCondition, create_first_bucket},
    clock,
    workload::ObjectContent,
};

/// The objects of each account: one in the index, and one in the chunk store.
const OBJECTS: [(&str, u64); 2] = [("small", 100), ("large", 300 << 10)];

pub async fn run(tenant: &MovingTenant<'_>, account_count: usize) -> anyhow::Result<()> {
    let cluster = &tenant.site.cluster;
    let cell = tenant.cell.as_str();
    cluster.run_cli(&["cell", "close", tenant.other_cell()]).await?;

    let mut sessions = Vec::new();
    for number in 0..account_count {
        let account = tenant.site.create_account("drained").await?;
        let bucket = format!("drained-{number}");
        ensure!(account.cell == tenant.cell, "an account was placed in a closed cell");
        create_first_bucket(&account.target, &bucket).await?;

        let mut session = Session::new(account.target, PayloadSigning::Signed);
        for (key, len) in OBJECTS {
            let put = PutRequest {
                bucket: &bucket,
                key,
                version: 1,
                content: ObjectContent::new(&bucket, 1, len),
                condition: WriteCondition::Always,
            };
            session.put(&put).await.require_ok("writing before the drain")?;
        }

        sessions.push((session, bucket));
    }

    cluster.run_cli(&["cell", "open", tenant.other_cell()]).await?;
    let started_at = clock::now();
    let accounts_before = cluster.cell_details(&tenant.cell).await?.cell.accounts;
    cluster.run_cli(&["cell", "drain", cell, "--wait=0"]).await?;

    let is_empty = async || {
        cluster.cell_details(&tenant.cell).await.is_ok_and(|details| details.cell.state == CellState::Draining)
    };
    let timeout = MOVE_TIMEOUT * u32::try_from(1 + account_count / 10)?;
    ensure!(clock::wait_until(timeout, is_empty).await, "cell {cell} is not empty after {timeout:?}");

    let elapsed = clock::now() - started_at;
    cluster.run_cli(&["cell", "retire", cell, "--yes"]).await?;
    tenant.verify().await?;

    let _pause_guard = tenant.traffic.pause().await;
    for (mut session, bucket) in sessions {
        for (key, len) in OBJECTS {
            session
                .get_verified(&bucket, key, ObjectContent::new(&bucket, 1, len))
                .await
                .require_ok("reading after the drain")??;
        }
    }

    println!(
        "cell {cell} with {accounts_before} accounts and copies was drained in {elapsed:.1?} and retired; every object \
         is right"
    );
    Ok(())
}
