//! Root keys in the fleet simulation. Cells keep their root keys in a fake Vault service. The service sometimes fails,
//! and the operator rotates the keys.

use super::{
    Action, Actor, Feature,
    outages::{HEALTH_DETECTION_MS, ServiceFaults, run_with_outage},
};
use crate::{
    fleet::{
        history::Outcome,
        programs::{CellNumber, cell_number, write_file},
        run::Fleet,
        steps::Step,
    },
    host::CrashKind,
    net::{CLIENT_HOST, host_address},
};
use async_trait::async_trait;
use axum::{
    Json, Router,
    extract::{Path, State},
    routing::post,
};
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::Value;
use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

const VAULT_PORT: u16 = 5_000;

/// For each cell, the range of root key versions that can decrypt. The last version is used to encrypt.
type KeyVersions = Arc<Mutex<BTreeMap<CellNumber, RangeInclusive<u32>>>>;

#[derive(Default)]
pub struct RootKeys {
    versions: KeyVersions,
    fault_injector: ServiceFaults,
}

async fn handle_vault_transit_request(
    State(versions_by_cell): State<KeyVersions>,
    Path((_, key)): Path<(String, String)>,
    Json(request): Json<Value>,
) -> Result<String, StatusCode> {
    let mut versions = versions_by_cell.lock()[&cell_number(&key)].clone();
    if let Some(plaintext) = request["plaintext"].as_str() {
        return Ok(format!(r#"{{"data": {{"ciphertext": "vault:v{}:{key}:{plaintext}"}}}}"#, versions.end()));
    }
    let plaintext =
        versions.find_map(|version| request["ciphertext"].as_str()?.strip_prefix(&format!("vault:v{version}:{key}:")));
    plaintext.map(|plaintext| format!(r#"{{"data": {{"plaintext": "{plaintext}"}}}}"#)).ok_or(StatusCode::BAD_REQUEST)
}

impl RootKeys {
    /// Adds a version of the cell's root key, and returns its number. The first call also switches the cell from its
    /// key file to Vault.
    fn rotate(&self, cell: CellNumber) -> u32 {
        let vault = format!(
            "address = 'http://{}', key = 'c{cell}', token_file = 'machine.token'",
            host_address(VAULT_PORT, CLIENT_HOST)
        );
        write_file(&format!("root-keys-{cell}.toml"), &format!("[[key]]\nvault = {{ {vault} }}\n"));

        let mut versions_by_cell = self.versions.lock();
        *versions_by_cell
            .entry(cell)
            .and_modify(|range| *range = *range.start()..=range.end() + 1)
            .or_insert(1..=1)
            .end()
    }
}

#[async_trait(?Send)]
impl Feature for RootKeys {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.action("rotate-root-key", 2), Actor::Fault.action("key-service-fails", 1)]
    }

    async fn set_up(&self, fleet: &Fleet) {
        let routes = Router::new()
            .route("/v1/transit/{action}/{key}", post(handle_vault_transit_request))
            .route("/v1/auth/token/renew-self", post(async || r#"{"auth": {"lease_duration": 3600}}"#));
        self.fault_injector.serve(fleet, VAULT_PORT, routes.with_state(Arc::clone(&self.versions))).await;
        for cell in (1..=4).filter(|_| fleet.seed.is_multiple_of(3)) {
            self.rotate(cell);
        }
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        if step.action.actor == Actor::Fault {
            let started_at = fleet.now_ms();
            let uses_vault = fleet.seed.is_multiple_of(3);
            // A long failure lasts three times `HEALTH_DETECTION_MS`, because several requests may have to time out
            // before `health` reports it.
            let duration_ms =
                if uses_vault && step.with_chance_one_in("long", 2) { 3 * HEALTH_DETECTION_MS } else { 4_000 };

            let health_check = async {
                fleet.sleep_ms(duration_ms).await;
                let is_free_of_other_faults = || {
                    !fleet.history().has_event_since(
                        started_at - HEALTH_DETECTION_MS,
                        0,
                        &["crash", "power-cut", "partition", "recover"],
                    )
                };

                fleet
                    .expect_health_warning("root-key-unusable", || {
                        duration_ms > HEALTH_DETECTION_MS && is_free_of_other_faults()
                    })
                    .await;
            };

            tokio::join!(self.fault_injector.fail_requests(fleet, step, "", duration_ms + 500), health_check);
            return;
        }

        let cell = fleet.pick_affected_cell(step).await;
        let event_index = fleet.begin_event(step.action.name, None, format!("c{cell}"));
        let version = self.rotate(cell);
        fleet.log(format!("vault write -f transit/keys/c{cell}/rotate"));
        for _ in 0..4 {
            fleet.sleep_ms(2_000).await;
            if fleet
                .run_cli(&format!("cell jobs c{cell}"))
                .await
                .text
                .contains(&format!("version {version} wraps all keys"))
            {
                fleet.log(format!("vault write transit/keys/c{cell}/config min_decryption_version={version}"));
                self.versions.lock().entry(cell).and_modify(|range| *range = version..=*range.end());
                fleet.end_event(event_index, Outcome::Succeeded);

                // Restart the cell, because nodes cache unwrapped keys in memory, which would hide a key that was not
                // rewrapped.
                return run_with_outage(
                    fleet,
                    &format!("cell c{cell}"),
                    fleet.layout.initial_node_hosts(cell),
                    Some(CrashKind::Kill),
                    async {},
                )
                .await;
            }
        }
    }
}
