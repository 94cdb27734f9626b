//! No cell holds a copy that the operator cannot see, and no chunk is left once all accounts are purged.

use super::{Feature, Rule};
use crate::{
    fleet::{
        history::{DAY, MINUTE},
        operator::WAIT,
        oracle::exemptions,
        plan::ACCOUNTS,
        programs::{admin, number},
        scenario::Fleet,
    },
    host::token,
};
use async_trait::async_trait;
use bulkhead_api::{Moves, Standby};
use bulkhead_model::api::cell::{HeldCopy, NodeStorage};
use bulkhead_service::client::Client;
use http::Method;
use serde::de::DeserializeOwned;
use std::time::Duration;

pub struct Leaks;

pub async fn ask<T: DeserializeOwned>(node: usize, path: &str) -> Result<T, String> {
    let client = Client::new(Some(&token()), None);
    client
        .json::<(), T>(Method::GET, admin(node), path, None, Duration::from_secs(4))
        .await
        .map_err(|error| error.to_string())
}

#[async_trait(?Send)]
impl Feature for Leaks {
    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let standbys: Vec<Standby> = fleet.show("account standby").await?;
        let moves: Moves = fleet.show("account moves").await?;
        if let Some(copy) = moves.copies.iter().find(|copy| copy.until.0 < fleet.now()) {
            return Err(format!("the copy of {} in {} is overdue: {:?}", copy.account_id, copy.cell, copy.why));
        }
        let kept = moves.copies.iter().map(|one| (one.account_id, number(one.cell.as_str())));
        let listed: Vec<_> =
            standbys.iter().map(|one| (one.account_id, number(one.cell.as_str()))).chain(kept).collect();
        for cell in fleet.provisioner.cells() {
            let held: Vec<HeldCopy> = ask(fleet.shape.nodes(cell)[0], "/admin/v1/holdings/copies").await?;
            if let Some(copy) = held.iter().find(|copy| !listed.contains(&(copy.account.account, cell))) {
                return Err(format!("c{cell} has an unlisted copy of {}: {:?}", copy.account.account, copy.kind));
            }
        }
        Ok(())
    }

    /// This takes a quarter of a run's time, so only some seeds do it.
    async fn tear_down(&self, fleet: &Fleet) {
        if fleet.seed % 4 != 2
            || exemptions::may_have_rollout_object(&fleet.history())
            || (0..ACCOUNTS).any(|account| fleet.history().since(0, account, &["hold"]))
        {
            return;
        }
        fleet.jump(61 * DAY).await;
        fleet.sleep(3_000).await;
        for account in (0..ACCOUNTS).filter(|account| !fleet.history().missing.contains(account)) {
            // A purge spares the versions that may have lost a lock.
            fleet.execute(&format!("account timers {} --confirm --yes", fleet.id(account))).await;
            fleet
                .command("purge", account, format!("account delete {} --purge --now --yes {WAIT}", fleet.id(account)))
                .await;
        }
        let freed = await_empty(fleet).await;
        fleet.count("emptied fleets".into());
        fleet.require(freed.is_ok(), Rule::Settles, || format!("all accounts are purged, but {freed:?}"));
    }
}

/// Lets time pass until no node has a chunk.
pub async fn await_empty(fleet: &Fleet) -> Result<(), String> {
    let freed = fleet.eventually(async || {
        fleet.jump(61 * MINUTE).await;
        fleet.sleep(2_500).await;
        for node in fleet.provisioner.cells().into_iter().flat_map(|cell| fleet.shape.nodes(cell)) {
            if let chunks @ 1.. = ask::<NodeStorage>(node, "/admin/v1/storage").await?.chunks {
                return Err(format!("host {node} still has {chunks} chunks"));
            }
        }
        Ok(())
    });
    freed.await
}
