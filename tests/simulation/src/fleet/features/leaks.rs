//! Leak checks in the fleet simulation: no cell may hold an account copy that the operator cannot see, and no chunk may
//! remain once all accounts are purged.

use super::{Feature, Invariant};
use crate::{
    fleet::{
        history::{DAY_MS, MINUTE_MS},
        operator::WAIT_OPTION,
        oracle::exemptions,
        programs::{admin_address, cell_number},
        run::Fleet,
        steps::ACCOUNT_COUNT,
    },
    host::token,
};
use async_trait::async_trait;
use bulkhead_api::{MoveOverview, Standby};
use bulkhead_model::api::cell::{NodeStorage, StoredCopy};
use bulkhead_service::client::Client;
use http::Method;
use serde::de::DeserializeOwned;
use std::time::Duration;

pub struct Leaks;

pub async fn admin_get<T: DeserializeOwned>(host: usize, path: &str) -> Result<T, String> {
    let client = Client::new(Some(&token()), None);
    client
        .call_json::<(), T>(Method::GET, admin_address(host), path, None, Duration::from_secs(4))
        .await
        .map_err(|error| error.to_string())
}

#[async_trait(?Send)]
impl Feature for Leaks {
    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let standbys: Vec<Standby> = fleet.query_cli("account standby").await?;
        let moves: MoveOverview = fleet.query_cli("account moves").await?;
        if let Some(copy) = moves.copies.iter().find(|copy| copy.kept_until.0 < fleet.now_ms()) {
            return Err(format!("the copy of {} in {} is overdue: {:?}", copy.account_id, copy.cell, copy.reason));
        }

        let kept_copies = moves.copies.iter().map(|copy| (copy.account_id, cell_number(copy.cell.as_str())));
        let listed_copies: Vec<_> = standbys
            .iter()
            .map(|standby| (standby.account_id, cell_number(standby.cell.as_str())))
            .chain(kept_copies)
            .collect();

        for cell in fleet.provisioner.cells() {
            let stored_copies: Vec<StoredCopy> =
                admin_get(fleet.layout.initial_node_hosts(cell)[0], "/admin/v1/holdings/copies").await?;
            if let Some(copy) =
                stored_copies.iter().find(|copy| !listed_copies.contains(&(copy.account.account_id, cell)))
            {
                return Err(format!("c{cell} has an unlisted copy of {}: {:?}", copy.account.account_id, copy.kind));
            }
        }

        Ok(())
    }

    /// Purges all accounts and checks that no chunk remains. This takes a quarter of a run's time, so only some seeds
    /// do it.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        if fleet.seed % 4 != 2
            || exemptions::may_have_leftover_rollout_object(&fleet.history())
            || (0..ACCOUNT_COUNT).any(|account| fleet.history().has_event_since(0, account, &["hold"]))
        {
            return;
        }

        fleet.jump_clocks(61 * DAY_MS).await;
        fleet.sleep_ms(3_000).await;
        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            // First confirm any of the account's actions that a failover or restore has paused. Otherwise the purge
            // would skip versions whose object lock may have been lost in that failover or restore.
            fleet.run_cli(&format!("account timers {} --confirm --yes", fleet.account_id(account))).await;
            fleet
                .run_cli_and_record(
                    "purge",
                    account,
                    format!("account delete {} --purge --now --yes {WAIT_OPTION}", fleet.account_id(account)),
                )
                .await;
        }

        let result = wait_until_no_chunks(fleet).await;
        fleet.increment_counter("emptied fleets".into());
        fleet.require(result.is_ok(), Invariant::OperationsFinish, || {
            format!("all accounts are purged, but {result:?}")
        });
    }
}

/// Advances the time until no node has a chunk.
pub async fn wait_until_no_chunks(fleet: &Fleet) -> Result<(), String> {
    let result = fleet.eventually(async || {
        fleet.jump_clocks(61 * MINUTE_MS).await;
        fleet.sleep_ms(2_500).await;
        for node in fleet.provisioner.cells().into_iter().flat_map(|cell| fleet.layout.initial_node_hosts(cell)) {
            if let chunk_count @ 1.. = admin_get::<NodeStorage>(node, "/admin/v1/storage").await?.chunks {
                return Err(format!("host {node} still has {chunk_count} chunks"));
            }
        }
        Ok(())
    });

    result.await
}
