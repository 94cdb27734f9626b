//! Cells keep their root keys in a service like Vault, which fails, and in which the operator rotates them.

use super::{
    Action, Actor, Feature,
    outages::{Flaky, NOTICED_MS, outage},
};
use crate::{
    fleet::{
        history::Outcome,
        plan::Step,
        programs::{Cell, number, write},
        scenario::Fleet,
    },
    host::Down,
    net::{CLIENTS, address},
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

const PORT: u16 = 5_000;

/// The versions of each cell's key that decrypt. The last one encrypts.
type Versions = Arc<Mutex<BTreeMap<Cell, RangeInclusive<u32>>>>;

#[derive(Default)]
pub struct RootKeys {
    versions: Versions,
    flaky: Flaky,
}

async fn transit(
    State(all): State<Versions>,
    Path((_, key)): Path<(String, String)>,
    Json(asked): Json<Value>,
) -> Result<String, StatusCode> {
    let mut versions = all.lock()[&number(&key)].clone();
    if let Some(plain) = asked["plaintext"].as_str() {
        return Ok(format!(r#"{{"data": {{"ciphertext": "vault:v{}:{key}:{plain}"}}}}"#, versions.end()));
    }
    let plain =
        versions.find_map(|version| asked["ciphertext"].as_str()?.strip_prefix(&format!("vault:v{version}:{key}:")));
    plain.map(|plain| format!(r#"{{"data": {{"plaintext": "{plain}"}}}}"#)).ok_or(StatusCode::BAD_REQUEST)
}

impl RootKeys {
    /// Adds a version. The first one replaces the key in the cell's file.
    fn rotate(&self, cell: Cell) -> u32 {
        let vault =
            format!("address = 'http://{}', key = 'c{cell}', token_file = 'machine.token'", address(PORT, CLIENTS));
        write(&format!("root-keys-{cell}.toml"), &format!("[[key]]\nvault = {{ {vault} }}\n"));
        let mut all = self.versions.lock();
        *all.entry(cell).and_modify(|known| *known = *known.start()..=known.end() + 1).or_insert(1..=1).end()
    }
}

#[async_trait(?Send)]
impl Feature for RootKeys {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.does("rotate-root-key", 2), Actor::Fault.does("key-service-fails", 1)]
    }

    async fn set_up(&self, fleet: &Fleet) {
        let routes = Router::new()
            .route("/v1/transit/{action}/{key}", post(transit))
            .route("/v1/auth/token/renew-self", post(async || r#"{"auth": {"lease_duration": 3600}}"#));
        self.flaky.serve(fleet, PORT, routes.with_state(Arc::clone(&self.versions))).await;
        for cell in (1..=4).filter(|_| fleet.seed.is_multiple_of(3)) {
            self.rotate(cell);
        }
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        if step.action.actor == Actor::Fault {
            let began = fleet.now();
            let is_used = fleet.seed.is_multiple_of(3);
            // Several requests may have to time out first.
            let ms = if is_used && step.one_in("long", 2) { 3 * NOTICED_MS } else { 4_000 };
            let noticed = async {
                fleet.sleep(ms).await;
                let is_observed =
                    || !fleet.history().since(began - NOTICED_MS, 0, &["crash", "power-cut", "partition", "recover"]);
                fleet.expect_warning("root-key-unusable", || ms > NOTICED_MS && is_observed()).await;
            };
            tokio::join!(self.flaky.fail(fleet, step, "", ms + 500), noticed);
            return;
        }
        let cell = fleet.target(step).await;
        let event = fleet.begin(step.action.name, None, format!("c{cell}"));
        let version = self.rotate(cell);
        fleet.log(format!("vault write -f transit/keys/c{cell}/rotate"));
        for _ in 0..4 {
            fleet.sleep(2_000).await;
            if fleet
                .execute(&format!("cell jobs c{cell}"))
                .await
                .text
                .contains(&format!("version {version} wraps all keys"))
            {
                fleet.log(format!("vault write transit/keys/c{cell}/config min_decryption_version={version}"));
                self.versions.lock().entry(cell).and_modify(|known| *known = version..=*known.end());
                fleet.end(event, Outcome::Done);
                // Nodes keep unwrapped keys in memory, which would hide a key that was not rewrapped.
                return outage(fleet, &format!("cell c{cell}"), fleet.shape.nodes(cell), Some(Down::Kill), async {})
                    .await;
            }
        }
    }
}
