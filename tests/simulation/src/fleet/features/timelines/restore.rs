//! The end of a run with timelines: the server is lost, and its backups are restored into a new fleet.

use super::{
    Checked, Timeline,
    model::{Backup, Contents, Server},
};
use crate::fleet::{
    features::{Feature as _, Invariant, backup_store::set_backup_target, cells::Cells, standalone::Standalone},
    history::DAY_MS,
    programs::write_file,
    run::start_new_fleet,
    steps::ACCOUNT_COUNT,
};
use bulkhead_api::{BackupPoint, BackupRestore, periods::format_with_millis};
use std::{fs, sync::Arc};

/// Backups are kept for 30 days by default.
const RESTORABLE_AGE_MAX_MS: u64 = 29 * DAY_MS;

impl Timeline<'_> {
    /// A third of the seeds restore the latest backups as they are, a third make new ones first, and a third restore an
    /// earlier backup of one account.
    pub(super) async fn lose_server_and_restore(&mut self) -> Checked {
        let variant = self.fleet.seed % 3;
        if variant == 1 {
            self.back_up_all().await?;
        }
        let earlier_backup = self.choose_earlier_backup().filter(|_| variant == 2).cloned();

        self.replace_server().await;
        let is_target_set =
            async || set_backup_target(self.fleet).await.then_some(()).ok_or("the target cannot be set".to_owned());
        self.eventually(Invariant::BackupsRestorable, is_target_set).await?;

        let mut states: Vec<_> =
            (0..ACCOUNT_COUNT).map(|account| self.target.latest_states(account).to_vec()).collect();
        if let Some(backup) = &earlier_backup {
            states[backup.account] = self.restore_earlier_backup(backup).await?.to_vec();
        }
        self.run_until_success(Invariant::BackupsRestorable, "backup restore --all --wait 60").await?;

        for (account, states) in states.iter().enumerate() {
            self.server.accounts[account] = self.find_restored_contents(account, states).await?;
        }
        self.read_all_versions().await?;
        self.check_server().await?;
        self.count("latest backups restored");

        if earlier_backup.is_none() {
            self.run_until_success(Invariant::OperationsFinish, "backup take-over --yes").await?;
            self.back_up(0).await?;
        }
        Ok(())
    }

    /// Chooses a backup that must still be kept.
    fn choose_earlier_backup(&self) -> Option<&Backup> {
        let is_kept = |backup: &&Backup| self.fleet.now_ms() < backup.finished_at + RESTORABLE_AGE_MAX_MS;
        let candidates: Vec<_> = self.target.backups.iter().filter(is_kept).collect();
        candidates.get(self.fleet.env.rng.below(candidates.len() as u64) as usize).copied()
    }

    /// Destroys the server, and sets up a new one that has only the backup key in common with it.
    async fn replace_server(&mut self) {
        let fleet = self.fleet;
        fleet.log("# the server is lost, and a new one is set up");
        let lost_site = self.switch_to(Server { revoked: self.target.revoked.clone(), ..Server::default() }).await.site;

        let layout = fleet.layout;
        let provisioner = Arc::clone(&fleet.provisioner);
        let replacement = fleet.world.submit_and_wait(move |world| {
            world.destroy_site(lost_site);
            provisioner.forget_cells();
            fs::remove_dir_all("cells").expect("a writable directory");
            write_file("cell-1.key", &"ab".repeat(32));
            start_new_fleet(world, layout, &provisioner);
        });

        replacement.await;
        Cells.set_up(fleet).await;
        Standalone.set_up(fleet).await;
    }

    /// Returns the states that the restored account may be in.
    async fn restore_earlier_backup(&self, backup: &Backup) -> Checked<&[Contents]> {
        let id = self.fleet.account_id(backup.account);
        let command_line = format!("backup restore {id} --at {} --wait 60", format_with_millis(backup.point.at));
        let result = self.run_until_success(Invariant::BackupsRestorable, &command_line).await?;

        let position = |point: &BackupPoint| (point.chain.clone(), point.last_index_number);
        let restored = result.json::<[BackupRestore; 1]>().map(|[restore]| position(&restore.backup_point)).ok();
        let requested = Some(position(&backup.point));
        self.require(restored >= requested, Invariant::BackupsRestorable, || {
            format!("the backup {:?} is gone: {}", backup.point, result.text)
        })?;

        // `--at` selects a later backup if that is dated in the same second, or earlier.
        let states = &self.target.states[backup.account][backup.state_index..];
        self.count("earlier backups restored");
        Ok(if restored == requested { &states[..1] } else { states })
    }

    /// Returns the one of `states` that the restored account is in.
    async fn find_restored_contents(&self, account: usize, states: &[Contents]) -> Checked<Contents> {
        let listing = self.list(account).await?;
        let now = self.fleet.now_ms();
        let closest = states.iter().min_by_key(|contents| contents.differences(&listing, now).len());
        let closest = closest.expect("a backup has a state");

        let differences = closest.differences(&listing, now);
        self.require(differences.is_empty(), Invariant::BackupsRestorable, || {
            format!("account {account} is in no state since its backup; in the closest, {}", differences.join(", "))
        })?;
        Ok(closest.clone())
    }
}
