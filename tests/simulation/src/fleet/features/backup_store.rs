//! The fleet simulation's S3 store for backups. The simulation makes its requests fail and damages its files.

#[path = "../../../../../control-plane/worker/src/backups/repository/tests/s3.rs"]
mod s3;

use super::{Action, Actor, Feature, Invariant, backups::back_up, outages::ServiceFaults};
use crate::{
    fleet::{
        history::Outcome,
        operator::WAIT_OPTION,
        programs::{RUN_DIR, write_file},
        run::Fleet,
        steps::Step,
    },
    net::{CLIENT_HOST, host_address},
};
use async_trait::async_trait;
use bulkhead_api::{AuditFindingKind, AuditVerification};
use bulkhead_control_plane::limits::backups::AUDIT_BACKUP_DELAY_MAX;
use bulkhead_model::FleetId;
use bulkhead_service::env::Rng;
use bytes::Bytes;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

const PORT: u16 = 9_000;

#[derive(Default)]
pub struct BackupStore {
    store: Arc<Mutex<s3::FakeS3>>,
    fault_injector: ServiceFaults,
}

/// Direct access to the backup store's `.pack` files, which contain the object data of the backups.
#[derive(Default)]
pub struct BackupPackFiles(Arc<Mutex<s3::FakeS3>>);

impl BackupPackFiles {
    pub fn read(&self) -> BTreeSet<Bytes> {
        self.0.lock().files.iter().filter(|(name, _)| name.ends_with(".pack")).map(|(_, bytes)| bytes.clone()).collect()
    }

    /// Overwrites one in four of the backup pack files with zeros.
    pub fn damage_some(&self, rng: &Rng) {
        for (name, bytes) in &mut self.0.lock().files {
            if name.ends_with(".pack") && rng.below(4) == 0 {
                *bytes = vec![0; bytes.len()].into();
            }
        }
    }
}

impl BackupStore {
    pub fn pack_files(&self) -> BackupPackFiles {
        BackupPackFiles(Arc::clone(&self.store))
    }

    async fn check_transient_errors_are_retried(&self, fleet: &Fleet, account: usize) {
        let put_pattern = &*format!("PUT /b/{}", fleet.account_id(account)).leak();
        for (status, code) in
            [(500, "InternalError"), (409, "ConditionalRequestConflict"), (429, "SlowDown"), (400, "RequestTimeout")]
        {
            fleet.log(format!("# the store answers one PUT with {status} {code}"));
            self.store.lock().faults.push(s3::Fault {
                request_pattern: put_pattern,
                status,
                code,
                takes_effect: status == 500,
            });
            fleet.require(back_up(fleet, account).await, Invariant::OperationsFinish, || {
                format!("one {code} makes a backup fail")
            });
        }
    }

    /// Revokes a new key, which must reach the store within a minute, although no backup is due.
    async fn check_revocation_reaches_store(&self, fleet: &Fleet, account: usize) {
        let id = fleet.account_id(account).to_string();
        let last_restrictions_file = || {
            let files = &self.store.lock().files;
            files.keys().rfind(|name| name.starts_with(&id) && name.ends_with(".restrictions")).cloned()
        };

        let created = fleet.run_cli(&format!("key create {id} --key-id revoked-after-backup")).await;
        let file_before = last_restrictions_file();
        if !created.is_success()
            || !fleet.run_cli(&format!("key delete {id} revoked-after-backup --yes")).await.is_success()
        {
            return;
        }

        let is_saved = async || (last_restrictions_file() > file_before).then_some(()).ok_or_else(String::new);
        let result = fleet.retry_for(60_000, is_saved).await;
        fleet.increment_counter("revocations awaited in the backup store".into());
        fleet.require(result.is_ok(), Invariant::RevokedStaysRevoked, || {
            format!("a revocation of account {id} has not reached the backup store")
        });
    }

    fn backup_files(&self, prefix: &str) -> Vec<String> {
        let is_backup_file =
            |name: &&String| name.starts_with(prefix) && (name.ends_with(".index") || name.ends_with(".pack"));
        self.store.lock().files.keys().filter(is_backup_file).cloned().collect()
    }
}

#[async_trait(?Send)]
impl Feature for BackupStore {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Fault.action("store-fails", 4),
            Actor::Fault.action("damage-backup", 2),
            Actor::Operator.action("remove-backups", 1),
        ]
    }

    async fn set_up(&self, fleet: &Fleet) {
        *self.store.lock() = s3::FakeS3 { has_object_lock: true, has_versioning: true, ..s3::FakeS3::default() };
        self.fault_injector.serve(fleet, PORT, s3::routes(Arc::clone(&self.store))).await;
        write_file("store.credentials", "id\nsecret\n");
        assert!(set_backup_target(fleet).await);
        fleet.expect_health_warning("account-backup-missing", || true).await;
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["backup 1500 store-fails 10 backup 1500 remove-backups"]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.account_id(step.account).to_string();
        match name {
            "store-fails" => {
                let patterns = ["", "PUT", "GET", "object-lock", "versioning", "list-type"];
                let request_pattern =
                    step.pick("requests", if step.is_scripted() { &patterns[3..5] } else { &patterns });
                self.fault_injector.fail_requests(fleet, step, request_pattern, 6_000).await;
            }
            "damage-backup" => {
                let Some(file) = step.try_pick("file", &self.backup_files(&id)) else { return };
                let files = &mut self.store.lock().files;
                let mut bytes = files.remove(&file).expect("the file was just listed").to_vec();
                let damage = step.pick("how", &["is deleted", "has a wrong byte", "has a wrong byte"]);
                if damage != "is deleted" {
                    let offset = bytes.len() * step.pick("at", &[0, 1, 2, 3]) / 4;
                    bytes[offset] = bytes[offset].wrapping_add(1);
                    files.insert(file.clone(), bytes.into());
                }

                fleet.record_fault(name, Some(account), format!("{file} {damage}"));
            }
            _ => {
                let started_at =
                    fleet.run_cli_and_record("stop-backups", account, format!("backup stop {id}")).await.started_at;
                let event_index = fleet.history().events.len();
                let command_result = fleet.run_cli_and_record(name, account, format!("backup remove {id} --yes")).await;
                if !command_result.is_success() {
                    // The failed command may have removed some files.
                    return fleet.end_event(event_index, Outcome::Unknown);
                }

                let remaining_files = self.backup_files(&id);
                let were_backups_restarted =
                    fleet.history().has_event_since(started_at, account, &["backup", "recover"]);
                fleet.require(
                    remaining_files.is_empty() || were_backups_restarted,
                    Invariant::CommandsReportAccurately,
                    || format!("`backup remove` has left {remaining_files:?}"),
                );
            }
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        let restrictions_files =
            Vec::from_iter(self.store.lock().files.keys().filter(|name| name.ends_with(".restrictions")).cloned());
        for file in self.backup_files("").into_iter().chain(restrictions_files) {
            let is_locked = self.store.lock().locked_keys.contains(&file);
            fleet.require(is_locked, Invariant::CommandsReportAccurately, || {
                format!("{file} was written without object lock")
            });
        }

        check_audit_log_backup(fleet).await;
    }

    /// Injects the backup store faults whose result is predictable only in a fleet that is otherwise healthy.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        let Some(account) = fleet.account_for_slow_check(3, 8) else { return };
        // Skip accounts with a damaged chunk, because `backup start` then fails regardless of the store's behaviour.
        if !back_up(fleet, account).await || fleet.history().has_event_since(0, account, &["damage-chunk"]) {
            return;
        }

        match fleet.seed / 8 % 4 {
            0 => {
                self.check_transient_errors_are_retried(fleet, account).await;
                self.check_revocation_reaches_store(fleet, account).await;
            }
            1 => self.fault_injector.hang_requests(".pack", start_and_cancel_drill(fleet, account)).await,
            2 => {
                fleet.log("# the store ignores If-None-Match");
                self.store.lock().ignores_if_none_match = true;
                fleet.require(!back_up(fleet, account).await, Invariant::CommandsReportAccurately, || {
                    "backups can overwrite each other".into()
                });
            }
            _ => {
                fleet.log("# another fleet takes over the target");
                let owner_json = format!(r#"{{"fleet": "{}", "since": 0}}"#, FleetId(1));
                self.store.lock().files.insert("owners/01000000.json".into(), owner_json.into());
                fleet.require(!back_up(fleet, account).await, Invariant::SingleWritableCell, || {
                    "two fleets write to one target".into()
                });

                fleet.run_cli_and_record("take-over", None, "backup take-over --yes".into()).await;
                fleet.require(back_up(fleet, account).await, Invariant::OperationsFinish, || {
                    "the target cannot be taken over".into()
                });
            }
        }
    }
}

/// No fault tampers with the audit log, so its backup must have every entry, and only a recovery may have lost some.
async fn check_audit_log_backup(fleet: &Fleet) {
    let was_recovered = fleet.history().events.iter().any(|event| event.kind == "recover");
    // A request to which the store never responded delays the backup until it times out.
    let result = fleet
        .retry_for(AUDIT_BACKUP_DELAY_MAX.as_secs() * 1_000, async || {
            let mut verification: AuditVerification = fleet.query_cli("audit --verify").await?;
            verification.findings.retain(|finding| !was_recovered || finding.kind != AuditFindingKind::LostEntries);
            if verification.findings.is_empty() { Ok(()) } else { Err(format!("{verification:?}")) }
        })
        .await;

    fleet.require(result.is_ok(), Invariant::CommandsReportAccurately, || {
        format!("the backup of the audit log is not intact: {result:?}")
    });
}

async fn start_and_cancel_drill(fleet: &Fleet, account: usize) {
    let id = fleet.account_id(account);
    if fleet
        .run_cli_and_record("drill", account, format!("backup drill {id} --wait 1"))
        .await
        .text
        .contains("is under way")
    {
        let command_result =
            fleet.run_cli_and_record("cancel-restore", account, format!("backup cancel {id} {WAIT_OPTION}")).await;
        fleet.require(!command_result.text.contains("is under way:"), Invariant::OperationsFinish, || {
            format!("a cancellation says: {}", command_result.text)
        });
    }
}

pub async fn set_backup_target(fleet: &Fleet) -> bool {
    let file_options = format!("--key-file {RUN_DIR}/fleet.key --credentials-file {RUN_DIR}/store.credentials");
    let drill_days = if fleet.seed % 4 == 1 && !fleet.layout.has_timelines { 7 } else { 0 };
    let command_line =
        format!("backup target http://{}/b {file_options} --drill-days {drill_days}", host_address(PORT, CLIENT_HOST));
    fleet.run_cli_and_record("target", None, command_line).await.is_success()
}
