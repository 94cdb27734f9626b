//! The machines of a written-off cell turn out to be intact, and boot. Their writes are saved.

use super::{Feature, Rule};
use crate::{
    fleet::{
        audit,
        history::MINUTE,
        oracle::{self, exemptions},
        programs::write,
        scenario::Fleet,
    },
    host::TOKEN,
};
use async_trait::async_trait;

const SAVED: &str = "written-off cells saved";

pub struct WrittenOff;

#[async_trait(?Send)]
impl Feature for WrittenOff {
    fn required_counts(&self) -> &'static [&'static str] {
        &[SAVED]
    }

    async fn tear_down(&self, fleet: &Fleet) {
        let Some(cell) = fleet.history().lost.keys().next().copied() else { return };
        let is_retired = fleet.history().of(0, &["retire"]).any(|one| one.subject.contains(&format!(" c{cell} ")));
        if is_retired || exemptions::may_have_forgotten_write_off(&fleet.history()) {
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
            let is_blocked =
                ["no cell has the account", "cannot be copied", "object locks"].iter().any(|why| health.contains(why));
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
