//! Adds accounts to the cell of the moved account, drains and retires that cell, and then verifies every object.
//! Despite its name, the cell state `Draining` is entered only after the last account has left.

use super::MovingAccount;
use crate::limits::MOVE_TIMEOUT;
use anyhow::ensure;
use bulkhead_api::CellState;
use bulkhead_loadtest::{clock, load::Request};

/// The keys and lengths of an account's objects. The first is stored inline in the index, and the second in chunks.
fn objects(account_number: usize) -> [(String, u64); 2] {
    [(format!("small-{account_number}"), 100), (format!("large-{account_number}"), 300 << 10)]
}

pub async fn run(moving_account: &MovingAccount<'_>, account_count: usize) -> anyhow::Result<()> {
    let cluster = &moving_account.fixture.cluster;
    let cell = &moving_account.cell();
    cluster.run_cli(&["cell", "close", moving_account.other_cell()]).await?;

    let mut clients = Vec::new();
    for number in 0..account_count {
        let tenant = moving_account.fixture.service.create_tenant("drained").await?;
        ensure!(tenant.cell == *cell, "an account was placed in a closed cell");

        let mut client = tenant.account.client();
        for (key, bytes) in objects(number) {
            client.send(&Request::Put { key, bytes }).await.require_ok("writing before the drain")??;
        }
        clients.push(client);
    }

    cluster.run_cli(&["cell", "open", moving_account.other_cell()]).await?;
    let started_at = clock::now();
    let accounts_before = cluster.cell_details(cell).await?.cell.account_count;
    cluster.run_cli(&["cell", "drain", cell.as_str(), "--wait=0"]).await?;

    let is_cell_empty =
        async || cluster.cell_details(cell).await.is_ok_and(|details| details.cell.state == CellState::Draining);
    let timeout = MOVE_TIMEOUT * u32::try_from(1 + account_count / 10)?;
    ensure!(clock::wait_until(timeout, is_cell_empty).await, "cell {cell} is not empty after {timeout:?}");

    let elapsed = clock::now() - started_at;
    cluster.run_cli(&["cell", "retire", cell.as_str(), "--yes"]).await?;
    moving_account.traffic.verify().await?;

    let _pause_guard = moving_account.traffic.pause().await;
    for (number, client) in clients.iter_mut().enumerate() {
        for (key, bytes) in objects(number) {
            client.send(&Request::Get { key, bytes }).await.require_ok("reading after the drain")??;
        }
    }

    println!(
        "cell {cell} with {accounts_before} accounts and copies was drained in {elapsed:.1?} and retired; every object \
         is right"
    );
    Ok(())
}
