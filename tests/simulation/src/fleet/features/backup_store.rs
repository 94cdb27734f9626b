//! The S3 store that holds the backups. It fails in every way, and its files get damaged.

#[path = "../../../../../control-plane/worker/src/backups/archive/tests/s3.rs"]
mod s3;

use super::{Action, Actor, Feature, Rule, backups::back_up, outages::Flaky};
use crate::{
    fleet::{
        history::Outcome,
        operator::WAIT,
        plan::Step,
        programs::{ROOT, write},
        scenario::Fleet,
    },
    net::{CLIENTS, address},
};
use async_trait::async_trait;
use bulkhead_model::FleetId;
use bulkhead_service::env::Rng;
use bytes::Bytes;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

const PORT: u16 = 9_000;

#[derive(Default)]
pub struct BackupStore {
    store: Arc<Mutex<s3::S3>>,
    flaky: Flaky,
}

/// Direct access to the files with the data of the backups.
#[derive(Default)]
pub struct Packs(Arc<Mutex<s3::S3>>);

impl Packs {
    pub fn read(&self) -> BTreeSet<Bytes> {
        self.0.lock().files.iter().filter(|(name, _)| name.ends_with(".pack")).map(|(_, bytes)| bytes.clone()).collect()
    }

    /// Overwrites one pack in four with zeros.
    pub fn damage_some(&self, rng: &Rng) {
        for (name, bytes) in &mut self.0.lock().files {
            if name.ends_with(".pack") && rng.below(4) == 0 {
                *bytes = vec![0; bytes.len()].into();
            }
        }
    }
}

impl BackupStore {
    pub fn packs(&self) -> Packs {
        Packs(Arc::clone(&self.store))
    }

    async fn fail_once(&self, fleet: &Fleet, account: usize) {
        let request = &*format!("PUT /b/{}", fleet.id(account)).leak();
        for (status, code) in
            [(500, "InternalError"), (409, "ConditionalRequestConflict"), (429, "SlowDown"), (400, "RequestTimeout")]
        {
            fleet.log(format!("# the store answers one PUT with {status} {code}"));
            self.store.lock().faults.push(s3::Fault { request, status, code, is_executed: status == 500 });
            fleet.require(back_up(fleet, account).await, Rule::Settles, || format!("one {code} makes a backup fail"));
        }
    }

    fn files(&self, prefix: &str) -> Vec<String> {
        let is_backup =
            |name: &&String| name.starts_with(prefix) && (name.ends_with(".index") || name.ends_with(".pack"));
        self.store.lock().files.keys().filter(is_backup).cloned().collect()
    }
}

#[async_trait(?Send)]
impl Feature for BackupStore {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Fault.does("store-fails", 4),
            Actor::Fault.does("damage-backup", 2),
            Actor::Operator.does("remove-backups", 1),
        ]
    }

    async fn set_up(&self, fleet: &Fleet) {
        *self.store.lock() = s3::S3 { has_lock: true, has_versions: true, ..s3::S3::default() };
        self.flaky.serve(fleet, PORT, s3::routes(Arc::clone(&self.store))).await;
        write("store.credentials", "id\nsecret\n");
        assert!(set_target(fleet).await);
        fleet.expect_warning("account-backup-missing", || true).await;
    }

    fn incidents(&self) -> &'static [&'static str] {
        &["backup 1500 store-fails 10 backup 1500 remove-backups"]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.id(step.account).to_string();
        match name {
            "store-fails" => {
                let all = ["", "PUT", "GET", "object-lock", "versioning", "list-type"];
                let requests = step.pick("requests", if step.is_aimed() { &all[3..5] } else { &all });
                self.flaky.fail(fleet, step, requests, 6_000).await;
            }
            "damage-backup" => {
                let Some(file) = step.pick_any("file", &self.files(&id)) else { return };
                let files = &mut self.store.lock().files;
                let mut bytes = files.remove(&file).expect("it was just listed").to_vec();
                let how = step.pick("how", &["is deleted", "has a wrong byte", "has a wrong byte"]);
                if how != "is deleted" {
                    let at = bytes.len() * step.pick("at", &[0, 1, 2, 3]) / 4;
                    bytes[at] = bytes[at].wrapping_add(1);
                    files.insert(file.clone(), bytes.into());
                }
                fleet.happen(name, Some(account), format!("{file} {how}"));
            }
            _ => {
                let began = fleet.command("stop-backups", account, format!("backup stop {id}")).await.began;
                let event = fleet.history().events.len();
                let told = fleet.command(name, account, format!("backup remove {id} --yes")).await;
                if !told.is_done() {
                    // The failed command may have removed some files.
                    return fleet.end(event, Outcome::Unknown);
                }
                let left = self.files(&id);
                let is_restarted = fleet.history().since(began, account, &["backup", "recover"]);
                fleet.require(left.is_empty() || is_restarted, Rule::Truthful, || {
                    format!("`backup remove` has left {left:?}")
                });
            }
        }
    }

    async fn check(&self, fleet: &Fleet) {
        for file in self.files("") {
            let is_locked = self.store.lock().locked.contains(&file);
            fleet.require(is_locked, Rule::Truthful, || format!("{file} was written without object lock"));
        }
    }

    /// Faults whose result is certain only in a fleet that is otherwise healthy.
    async fn tear_down(&self, fleet: &Fleet) {
        let Some(account) = fleet.survivor(3, 8) else { return };
        // `backup start` fails as soon as the cell reports a damaged object, whatever the store does.
        if !back_up(fleet, account).await || fleet.history().since(0, account, &["damage-chunk"]) {
            return;
        }
        match fleet.seed / 8 % 4 {
            0 => self.fail_once(fleet, account).await,
            1 => self.flaky.hang(".pack", cancel_drill(fleet, account)).await,
            2 => {
                fleet.log("# the store ignores If-None-Match");
                self.store.lock().ignores_conditions = true;
                fleet.require(!back_up(fleet, account).await, Rule::Truthful, || {
                    "backups can overwrite each other".into()
                });
            }
            _ => {
                fleet.log("# another fleet takes over the target");
                let owner = format!(r#"{{"fleet": "{}", "since": 0}}"#, FleetId(1));
                self.store.lock().files.insert("owners/00000001.json".into(), owner.into());
                fleet.require(!back_up(fleet, account).await, Rule::OneWriter, || {
                    "two fleets write to one target".into()
                });
                fleet.command("take-over", None, "backup take-over --yes".into()).await;
                fleet
                    .require(back_up(fleet, account).await, Rule::Settles, || "the target cannot be taken over".into());
            }
        }
    }
}

async fn cancel_drill(fleet: &Fleet, account: usize) {
    let id = fleet.id(account);
    if fleet.command("drill", account, format!("backup drill {id} --wait 1")).await.text.contains("is under way") {
        let told = fleet.command("cancel-restore", account, format!("backup cancel {id} {WAIT}")).await;
        fleet.require(!told.text.contains("is under way:"), Rule::Settles, || {
            format!("a cancellation says: {}", told.text)
        });
    }
}

async fn set_target(fleet: &Fleet) -> bool {
    let files = format!("--key-file {ROOT}/fleet.key --credentials-file {ROOT}/store.credentials");
    let drills = if fleet.seed % 4 == 1 { 7 } else { 0 };
    let line = format!("backup target http://{}/b {files} --drill-days {drills}", address(PORT, CLIENTS));
    fleet.command("target", None, line).await.is_done()
}
