//! The rotation of secrets in the fleet simulation. The operator gives a cell a new key, and replaces the transfer keys
//! of all cells during moves, standbys, backups and faults. The other features check that nothing is lost.

use super::{Action, Actor, Feature};
use crate::fleet::{programs::cell_key_file, run::Fleet, steps::Step};
use async_trait::async_trait;
use bulkhead_api::endpoints::rotation::Secrets;
use std::fs;

const ROTATE_STEP: &str = "rotate-secrets";
const FINISHED_COUNTER: &str = "finished rotations of secrets";

pub struct SecretRotation;

#[async_trait(?Send)]
impl Feature for SecretRotation {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.action(ROTATE_STEP, 0)]
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        if seed % 3 == 2 { vec![ROTATE_STEP] } else { Vec::new() }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[FINISHED_COUNTER]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let file = cell_key_file(fleet.pick_affected_cell(step).await);
        let keys = fs::read_to_string(&file).expect("the cell has a key");
        fs::write(&file, format!("{:064x}\n{keys}", fleet.now_ms() * 1_000 + keys.lines().count() as u64))
            .expect("writable");
        if let Err(error) = bulkhead_service::reload::reload_all() {
            // The token of a cell that was removed is gone.
            assert!(error.contains("admin.token cannot be read"), "{error}");
        }

        fleet.run_cli_and_record(ROTATE_STEP, None, "secret rotate transfer-keys --wait 0".into()).await;
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        if fleet.history().events.iter().all(|event| event.kind != ROTATE_STEP) {
            return Ok(());
        }

        let Secrets { secrets, rotation, .. } = fleet.query_cli("secret list").await?;
        if let Some(rotation) = rotation {
            return Err(format!("the rotation of secrets is waiting for {:?}", rotation.waiting_for));
        }
        if secrets.iter().any(|secret| secret.rotated_at.is_some()) {
            fleet.increment_counter(FINISHED_COUNTER.into());
        }
        Ok(())
    }
}
