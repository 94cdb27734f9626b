//! A fleet simulation check in which the machines of a written-off cell (one that was declared permanently lost) turn
//! out to be intact, and boot. The writes on them must be copied to other cells.

use super::{Feature, Invariant, cells, standbys};
use crate::{
    fleet::{
        history::MINUTE_MS,
        object_audit,
        oracle::{self, exemptions},
        programs::write_file,
        run::Fleet,
        steps::ACCOUNT_COUNT,
    },
    host::TOKEN,
};
use async_trait::async_trait;
use bulkhead_api::{Cell, Standby, StandbyState};

const ACCOUNTS_SALVAGED_COUNTER: &str = "accounts brought back from a returned cell";
const CELLS_SALVAGED_COUNTER: &str = "written-off cells saved";

pub struct WrittenOffCells;

#[async_trait(?Send)]
impl Feature for WrittenOffCells {
    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CELLS_SALVAGED_COUNTER, ACCOUNTS_SALVAGED_COUNTER]
    }

    async fn run_destructive_checks(&self, fleet: &Fleet) {
        let Some(cell) = fleet.history().lost_cells.keys().next().copied() else { return };
        let is_retired =
            fleet.history().events_of_kinds(0, &["retire"]).any(|event| event.subject.contains(&format!(" c{cell} ")));
        if is_retired || exemptions::may_lack_written_off_cell_addresses(fleet).await {
            return;
        }

        fleet.record_fault("boot", None, format!("c{cell}"));
        // Write the cell's admin token to the file from which the local provisioner reads it. Other provisioners derive
        // the token or keep it elsewhere.
        write_file(&format!("cells/c{cell}/admin.token"), TOKEN);
        let machines = fleet.provisioner.removed_machines.lock().remove(&cell).expect("the cell was removed");
        fleet
            .world
            .submit(move |world| machines.into_iter().for_each(|(id, program)| world.add_and_start_host(id, program)));
        oracle::check_health_warns_of(fleet, "but its nodes are running".into()).await;

        let check_writes_saved = async || {
            let health = fleet.run_cli("health").await.text;
            let is_unsalvageable = exemptions::reports_unsalvageable_writes(&health);
            let account_to_copy_out = (0..ACCOUNT_COUNT)
                .find(|account| health.contains(&format!("standby add {} --to CELL", fleet.account_id(*account))));
            if let Some(account) = account_to_copy_out.filter(|_| !is_unsalvageable) {
                copy_account_out(fleet, account).await?;
            }

            if is_unsalvageable || !health.contains("may hold writes") { Ok(!is_unsalvageable) } else { Err(health) }
        };

        let result = fleet.retry_for(90_000, check_writes_saved).await;
        fleet.require(result.is_ok(), Invariant::OperationsFinish, || {
            format!("the writes of c{cell} are not saved: {result:?}")
        });

        fleet.world.submit(move |world| world.nodes_of(cell).into_iter().for_each(|id| world.destroy_host(id)));
        fleet.jump_clocks(2 * MINUTE_MS).await;
        if fleet.finish_operations().await && result == Ok(true) && fleet.history().lost_cells.len() == 1 {
            fleet.increment_counter(CELLS_SALVAGED_COUNTER.into());
            fleet.history().cell_losses.lock().clear();
            object_audit::verify_all_objects(fleet).await;
        }
    }
}

/// Copies an account out of the written-off cell that is running again.
async fn copy_account_out(fleet: &Fleet, account: usize) -> Result<(), String> {
    let id = fleet.account_id(account);
    if fleet.run_cli(&format!("account show {id}")).await.is_success() {
        return Ok(());
    }

    let mut rejections = Vec::new();
    for Cell { cell, .. } in fleet.query_cli_with_retries::<Vec<Cell>>("cell list").await {
        let add_result = fleet.run_cli(&format!("account standby add {id} --to {cell} --wait 30")).await;
        // Check the standby's state instead of the exit status, because the command also fails if it has copied
        // everything except damaged objects.
        let standbys = add_result.json::<Vec<Standby>>().unwrap_or_default();
        if standbys.iter().any(|standby| standby.cell == cell && standby.state == StandbyState::Following) {
            let is_served = standbys::fail_over(fleet, account, &format!("--to {cell} --force")).await;
            fleet.require(is_served, Invariant::OperationsFinish, || {
                format!("account {id} does not fail over to its copy in {cell}")
            });
            fleet.history_mut().missing_accounts.retain(|other| *other != account);
            fleet.increment_counter(ACCOUNTS_SALVAGED_COUNTER.into());
            return Ok(());
        }

        rejections.push(add_result.text);
    }

    if rejections.iter().all(|reason| reason.contains("out of service") || reason.contains("not an allowed region")) {
        cells::stamp_cell(fleet, fleet.provisioner.next_cell()).await;
    }
    Err(rejections.join("; "))
}
