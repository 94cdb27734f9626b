//! The machines of a written-off cell turn out to be intact, and boot. Their writes are saved.

use super::{Feature, Rule, cells, standbys};
use crate::{
    fleet::{
        audit,
        history::MINUTE,
        oracle::{self, exemptions},
        plan::ACCOUNTS,
        programs::write,
        scenario::Fleet,
    },
    host::TOKEN,
};
use async_trait::async_trait;
use bulkhead_api::{Cell, Standby, StandbyState};

const BROUGHT_BACK: &str = "accounts brought back from a returned cell";
const SAVED: &str = "written-off cells saved";

pub struct WrittenOff;

#[async_trait(?Send)]
impl Feature for WrittenOff {
    fn required_counts(&self) -> &'static [&'static str] {
        &[SAVED, BROUGHT_BACK]
    }

    async fn tear_down(&self, fleet: &Fleet) {
        let Some(cell) = fleet.history().lost.keys().next().copied() else { return };
        let is_retired = fleet.history().of(0, &["retire"]).any(|one| one.subject.contains(&format!(" c{cell} ")));
        if is_retired || exemptions::may_have_forgotten_write_off(fleet).await {
            return;
        }

        fleet.happen("boot", None, format!("c{cell}"));
        // Other provisioners derive this token or keep it elsewhere.
        write(&format!("cells/c{cell}/admin.token"), TOKEN);
        let machines = fleet.provisioner.removed.lock().remove(&cell).expect("the cell was removed");
        fleet.world.order(move |world| machines.into_iter().for_each(|(id, program)| world.add(id, program)));
        oracle::check_risk_reported(fleet, "but its nodes are running".into()).await;

        let has_ended = async || {
            let health = fleet.execute("health").await.text;
            let is_blocked = exemptions::may_stay_in_returned_cell(&health);
            let homeless =
                (0..ACCOUNTS).find(|account| health.contains(&format!("standby add {} --to CELL", fleet.id(*account))));
            if let Some(account) = homeless.filter(|_| !is_blocked) {
                bring_back(fleet, account).await?;
            }

            if is_blocked || !health.contains("may hold writes") { Ok(!is_blocked) } else { Err(health) }
        };
        let ended = fleet.within(90_000, has_ended).await;
        fleet.require(ended.is_ok(), Rule::Settles, || format!("the writes of c{cell} are not saved: {ended:?}"));

        fleet.world.order(move |world| world.nodes_of(cell).into_iter().for_each(|id| world.destroy(id)));
        fleet.jump(2 * MINUTE).await;
        if fleet.settle().await && ended == Ok(true) && fleet.history().lost.len() == 1 {
            fleet.count(SAVED.into());
            fleet.history().losses.lock().clear();
            audit::run(fleet).await;
        }
    }
}

/// Copies an account out of the returned cell.
async fn bring_back(fleet: &Fleet, account: usize) -> Result<(), String> {
    let id = fleet.id(account);
    if fleet.execute(&format!("account show {id}")).await.is_done() {
        return Ok(());
    }

    let mut refusals = Vec::new();
    for Cell { cell, .. } in fleet.read::<Vec<Cell>>("cell list").await {
        let added = fleet.execute(&format!("account standby add {id} --to {cell} --wait 30")).await;
        // The command also fails if it has copied everything but damaged objects.
        let standbys = added.json::<Vec<Standby>>().unwrap_or_default();
        if standbys.iter().any(|one| one.cell == cell && one.state == StandbyState::Following) {
            let is_served = standbys::fail_over(fleet, account, &format!("--to {cell} --force")).await;
            fleet
                .require(is_served, Rule::Settles, || format!("account {id} does not fail over to its copy in {cell}"));
            fleet.history_mut().missing.retain(|other| *other != account);
            fleet.count(BROUGHT_BACK.into());
            return Ok(());
        }
        refusals.push(added.text);
    }

    if refusals.iter().all(|why| why.contains("out of service") || why.contains("not an allowed region")) {
        cells::stamp(fleet, fleet.provisioner.next_cell()).await;
    }
    Err(refusals.join("; "))
}
