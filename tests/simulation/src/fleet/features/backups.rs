//! Accounts are backed up and restored, as a whole, by bucket and in drills.

use super::{Action, Actor, Fate, Feature, Rule, accounts, cells, objects};
use crate::fleet::{
    audit,
    history::{History, SKEW, Setback, Write},
    operator::{Told, WAIT, is_uncertain},
    plan::{ACCOUNTS, Step},
    programs::{Cell, number},
    scenario::Fleet,
};
use async_trait::async_trait;
use bulkhead_api::{self as api, BackupRestore, Restored};

pub struct Backups;

#[async_trait(?Send)]
impl Feature for Backups {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Operator.does("backup", 6).early(),
            Actor::Operator.does("restore", 2),
            Actor::Operator.does("restore-objects", 3).rewriting(),
            Actor::Operator.does("drill", 3),
            Actor::Operator.does("cancel-restore", 1),
        ]
    }

    fn incidents(&self) -> &'static [&'static str] {
        &["backup 1500 purge 3000 lose-cell", "backup 1500 move 800 release 2500 lose-cell 100 write-off 2000"]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.id(step.account);
        match name {
            "backup" => drop(back_up(fleet, account).await),
            "restore" if step.one_in("by id", 3) => drop(restore(fleet, Some(account), &id.to_string()).await),
            "restore" => drop(restore(fleet, None, "--all").await),
            "drill" => drill(fleet, account).await,
            "cancel-restore" => {
                let cancel = async {
                    fleet.sleep(step.pick("delay", &[100, 200, 400, 700])).await;
                    fleet.command(name, account, format!("backup cancel {id} {WAIT}")).await
                };
                tokio::join!(drill(fleet, account), cancel);
            }
            _ => {
                let bucket = step.pick("bucket", &[objects::plain(account), objects::versioned(account)]);
                let told =
                    fleet.command(name, account, format!("backup restore {id} --bucket {bucket} --yes {WAIT}")).await;
                if let (true, Ok([restored])) = (told.is_done(), told.json::<[BackupRestore; 1]>()) {
                    let is_own = matches!(&restored.what, Restored::Objects { into, .. } if *into == bucket);
                    fleet.require(is_own, Rule::Truthful, || format!("a restore of {bucket} says: {}", told.text));
                    audit::check_brought_back(fleet, account, &bucket, (restored.point.at.0, told.began), false).await;
                }
            }
        }
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let listed: api::Backups = fleet.show("backup list").await?;
        if listed.target.is_none() {
            return Err("the fleet has lost its backup target".into());
        }
        let mut result = Ok(());
        for account in 0..ACCOUNTS {
            let id = fleet.id(account);
            let is_purged = accounts::may_be_purged(&fleet.history(), account, fleet.now());
            if !is_purged
                && intact_backup(&fleet.history(), account, u64::MAX).is_some()
                && fleet.account(account).await?.is_none()
            {
                let told = restore(fleet, Some(account), &id.to_string()).await;
                if told.text.contains("cell stamp") {
                    cells::stamp(fleet, fleet.provisioner.next_cell()).await;
                }
                result = Err(format!("account {id} is being restored: {}", told.text));
            }
        }
        result
    }

    fn fate(&self, history: &History, write: &Write, _: u64) -> Fate {
        let began = history.events[write.event].began;
        let has_rival = history.writes.iter().any(|other| other.path() == write.path() && other.size != write.size);
        Fate::MayBeRemoved
            .when(write.version.is_none() && has_rival && history.since(began, write.account, &["restore-objects"]))
    }

    /// A backup that follows damage must not build on it.
    async fn tear_down(&self, fleet: &Fleet) {
        for account in 0..ACCOUNTS {
            if fleet.history().since(0, account, &["damage-backup"]) {
                back_up(fleet, account).await;
                drill(fleet, account).await;
            }
        }
    }
}

/// The start of the last backup that succeeded before `time`, if no fault or command can have spoilt it.
fn intact_backup(history: &History, account: usize, time: u64) -> Option<u64> {
    let last = history.of(account, &["backup"]).filter(|event| event.is_done() && event.ended < time).last()?;
    // A backup reads the indexes of its chain, but only the lengths of the packs.
    let has_bad_pack = history.of(account, &["damage-backup"]).any(|event| event.subject.contains(".pack has"));
    (!has_bad_pack && !history.since(last.began, account, &["damage-backup", "remove-backups"])).then_some(last.began)
}

/// Returns whether the command succeeded.
pub async fn back_up(fleet: &Fleet, account: usize) -> bool {
    let told = fleet.command("backup", account, format!("backup start {} {WAIT}", fleet.id(account))).await;
    let Ok(Some(backup)) = told.json::<Vec<api::AccountBackup>>().map(|mut all| all.pop()) else { return false };
    let is_new = backup.last.is_some_and(|last| last.at.0 + SKEW >= told.began);
    fleet.require(is_new || !told.is_done(), Rule::Truthful, || format!("no backup was made: {}", told.text));
    if backup.why.is_some() {
        fleet.sleep(3_500).await;
        let kinds =
            ["backup", "stop-backups", "recover", "jump", "purge", "drill", "restore", "restore-objects", "write-off"];
        let is_last = || {
            fleet.history().events.iter().filter(|one| kinds.contains(&one.kind) && one.ended > told.began).count() == 1
        };
        fleet.expect_warning("account-backup", is_last).await;
    }
    told.is_done()
}

pub async fn drill(fleet: &Fleet, account: usize) {
    let told = fleet.command("drill", account, format!("backup drill {} {WAIT}", fleet.id(account))).await;
    let is_intact = intact_backup(&fleet.history(), account, told.began).is_some();
    let finds_damage = told.text.contains("is damaged") && !fleet.history().since(0, account, &["damage-chunk"]);
    fleet.require(!(is_intact && finds_damage), Rule::Truthful, || format!("a backup succeeded, but: {}", told.text));
    if let (true, Ok([ended])) = (told.is_done(), told.json::<[BackupRestore; 1]>()) {
        let is_drill = matches!(ended.what, Restored::Drill { .. });
        fleet.require(is_drill, Rule::Truthful, || format!("a drill says: {}", told.text));
    }
}

/// Restores the accounts that were written off with a cell. None may be left out silently.
pub async fn restore_cell(fleet: &Fleet, cell: Cell) {
    let listed = fleet.execute(&format!("cell written-off c{cell}")).await.text;
    let told = restore(fleet, None, &format!("--cell c{cell}")).await;
    for account in (0..ACCOUNTS).filter(|_| told.is_done() || told.text.contains("no account to restore")) {
        let id = fleet.id(account).to_string();
        let is_missing = matches!(fleet.account(account).await, Ok(None));
        let history = fleet.history();
        let is_due = listed.contains(&id)
            && intact_backup(&history, account, told.began).is_some()
            && !history.since(0, account, &["purge", "delete-account"])
            && !history.since(told.began + 1, account, &["write-off", "recover"]);
        fleet.require(!(is_due && is_missing), Rule::Truthful, || format!("{id} is left out: {}", told.text));
    }
}

/// Restores one account, or those that `selection` selects.
pub async fn restore(fleet: &Fleet, account: Option<usize>, selection: &str) -> Told {
    let event = fleet.history().events.len();
    let candidates = (0..ACCOUNTS).filter(|one| account.is_none_or(|named| named == *one));
    fleet.history_mut().setbacks.extend(candidates.map(|account| Setback {
        event,
        account,
        to: None,
        complete_until: 0,
    }));
    let told = fleet.command("restore", account, format!("backup restore {selection} {WAIT}")).await;
    if !told.is_done() && is_uncertain(&told.text) {
        return told;
    }
    fleet.history_mut().setbacks.retain(|setback| setback.event != event);
    for BackupRestore { account_id, point, what, .. } in told.json::<Vec<BackupRestore>>().unwrap_or_default() {
        let account = fleet.index(account_id);
        let to = if let Restored::Account { to } = what { to.map(|to| number(to.as_str())) } else { None };
        fleet.history_mut().setbacks.push(Setback { event, account, to, complete_until: point.at.0 });
        let is_newest =
            intact_backup(&fleet.history(), account, told.began).is_none_or(|last| point.at.0 + SKEW >= last);
        fleet.require(is_newest, Rule::Truthful, || format!("an older backup is restored: {}", told.text));
    }
    told
}
