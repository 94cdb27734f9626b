//! Adds accounts to the cell of the moved account, drains and retires that cell, and then verifies every object.
//! Despite its name, the cell state `Draining` is entered only after the last account has left.

use super::MovingAccount;
use crate::limits::MOVE_TIMEOUT;
use anyhow::ensure;
use bulkhead_api::CellState;
use bulkhead_loadtest::{
    client::{PayloadSigning, PutRequest, Session, WriteCondition, create_first_bucket},
    clock,
    workload::ObjectContent,
};

/// The keys and lengths of each account's objects. The first is stored inline in the index, and the second in chunks.
const OBJECTS: [(&str, u64); 2] = [("small", 100), ("large", 300 << 10)];

pub async fn run(moving_account: &MovingAccount<'_>, account_count: usize) -> anyhow::Result<()> {
    let cluster = &moving_account.service.cluster;
    let cell = moving_account.cell.as_str();
    cluster.run_cli(&["cell", "close", moving_account.other_cell()]).await?;

    let mut sessions = Vec::new();
    for number in 0..account_count {
        let account = moving_account.service.create_account("drained").await?;
        let bucket = format!("drained-{number}");
        ensure!(account.cell == moving_account.cell, "an account was placed in a closed cell");
        create_first_bucket(&account.target, &bucket).await?;

        let mut session = Session::new(account.target, PayloadSigning::Signed);
        for (key, len) in OBJECTS {
            let put = PutRequest {
                bucket: &bucket,
                key,
                content_version: 1,
                content: ObjectContent::new(&bucket, 1, len),
                condition: WriteCondition::Unconditional,
            };
            session.put(&put).await.require_ok("writing before the drain")?;
        }

        sessions.push((session, bucket));
    }

    cluster.run_cli(&["cell", "open", moving_account.other_cell()]).await?;
    let started_at = clock::now();
    let accounts_before = cluster.cell_details(&moving_account.cell).await?.cell.account_count;
    cluster.run_cli(&["cell", "drain", cell, "--wait=0"]).await?;

    let is_cell_empty = async || {
        cluster.cell_details(&moving_account.cell).await.is_ok_and(|details| details.cell.state == CellState::Draining)
    };
    let timeout = MOVE_TIMEOUT * u32::try_from(1 + account_count / 10)?;
    ensure!(clock::wait_until(timeout, is_cell_empty).await, "cell {cell} is not empty after {timeout:?}");

    let elapsed = clock::now() - started_at;
    cluster.run_cli(&["cell", "retire", cell, "--yes"]).await?;
    moving_account.verify().await?;

    let _pause_guard = moving_account.traffic.pause().await;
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
