//! One run of a declaration: plans it, and makes the changes of the fleet and then those of its accounts.

use super::{
    accounts::{self, DeclaredAccount},
    backup_target, backups,
    current_account::CurrentAccount,
    export, fleet_sections, format_changes,
    plan::{AccountKey, Action, Plan, Report},
    planner::{EXISTS, Planner},
    schema::FleetFile,
    source::Source,
};
use crate::{
    CliError, Connection, GlobalOptions, backup_selection::list_stored_backups, declarations::Declaration, endpoints,
};
use bulkhead_api::{Account, BackupOverview, Cell};
use bulkhead_model::api::{
    control_plane::AccountState,
    declarations::{AppliedItems, Decision, DeclarationStatus, Merge, digest},
};

/// Followed by an email address, in lower case.
pub(super) const ACCOUNT_PREFIX: &str = "accounts/";
/// The item that identifies the file that is applied unattended.
const PATH_ITEM: &str = "path";
const NOT_WRITABLE: &str = "accounts, settings and backups cannot be declared until the upgrade or the recovery of the \
    control plane has finished; see `bulkhead rollout status` and `bulkhead health`";

pub struct Run<'a> {
    pub api: Connection,
    pub options: GlobalOptions,
    pub source: &'a Source,
    pub file: &'a FleetFile,
    pub declaration: Declaration,
    pub should_overwrite: bool,
    pub is_dry_run: bool,
    /// Whether nobody is waiting for the result. The run then continues after an error, so that one part that cannot be
    /// applied does not hold up the revocations in the others.
    pub is_unattended: bool,
}

impl<'a> Run<'a> {
    /// Returns the run of `bulkhead apply` without options.
    pub fn new(options: &GlobalOptions, source: &'a Source, file: &'a FleetFile) -> Result<Self, CliError> {
        // An idempotency key covers only one request.
        let options = GlobalOptions { idempotency_key: None, ..options.clone() };
        Ok(Self {
            api: options.connect()?,
            options,
            source,
            file,
            declaration: Declaration::fleet_file(),
            should_overwrite: false,
            is_dry_run: false,
            is_unattended: false,
        })
    }

    fn path_digest(&self) -> String {
        digest(&self.source.absolute_name())
    }

    /// Returns a run that also updates the server's record, if the server applies the same file at each start.
    pub async fn for_same_file_as_server(self) -> Result<Self, CliError> {
        let record = Declaration::unattended_fleet_file().load(&self.api, None, false).await?;
        let is_same_file = record.is_known() && !record.has_changed(PATH_ITEM, &self.path_digest());
        Ok(if is_same_file { Self { declaration: Declaration::servers_fleet_file(), ..self } } else { self })
    }

    pub fn status(&self, report: &Report) -> DeclarationStatus {
        let subject = self.source.name();
        let remedy = format!("update the file and apply it, or run: bulkhead apply --overwrite {subject}");
        DeclarationStatus { subject, differences: report.differences.clone(), error: report.error.clone(), remedy }
    }

    /// `before_accounts` runs before any key is created, and `save_keys` after each change, even one that has failed.
    pub async fn apply(
        &self,
        report: &mut Report,
        before_accounts: impl Future<Output = Result<(), CliError>>,
        mut save_keys: impl FnMut(&Report) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let declared_accounts = accounts::parse(self.source, self.file)?;
        let mut merge = self.declaration.load(&self.api, None, self.should_overwrite).await?;
        if self.is_unattended {
            merge.settle(PATH_ITEM, Some(&self.path_digest()));
        }
        let mut fleet_plan = match Box::pin(fleet_sections::plan(self, &mut merge)).await {
            // The first record must be complete, or the missing items would look new.
            Err(error) if !merge.is_known() => return Err(error),
            result => self.or_empty_plan(result)?,
        };
        let mut account_plan = Box::pin(self.plan_accounts(&declared_accounts, &mut merge)).await?;
        fleet_plan.record_first(self.source.name(), None, &mut merge);
        if !self.is_unattended {
            fleet_plan.errors.drain(..).chain(account_plan.errors.drain(..)).next().map_or(Ok(()), Err)?;
            let descriptions = [fleet_plan.descriptions(), account_plan.descriptions()].concat();
            if !descriptions.is_empty() && !self.is_dry_run {
                eprint!("Making {}", format_changes(&descriptions));
            }
        }

        let is_writable = merge.is_writable();
        let may_take_long = fleet_plan.changes.iter().any(|change| !matches!(change.action, Action::Record));
        self.carry_out(fleet_plan, report, &mut save_keys).await?;
        backup_target::check_key_is_saved(self, report).await.or_else(|error| self.handle_error(error, report))?;
        before_accounts.await?;

        // Meanwhile, somebody may have changed an account, and a new backup target may have its backups.
        if may_take_long && !self.is_dry_run {
            merge = self.declaration.load(&self.api, None, self.should_overwrite).await?;
            account_plan = Box::pin(self.plan_accounts(&declared_accounts, &mut merge)).await?;
        }
        self.carry_out(account_plan, report, &mut save_keys).await?;

        // An unattended run must be repeated even without differences, so that it gets a record.
        let is_incomplete = !is_writable && (self.is_unattended || !report.differences.is_empty());
        if is_incomplete { Err(CliError::Failed(NOT_WRITABLE.into())) } else { Ok(()) }
    }

    fn or_empty_plan(&self, result: Result<Plan, CliError>) -> Result<Plan, CliError> {
        match result {
            Err(error) if self.is_unattended => Ok(Plan { errors: vec![error], ..Plan::default() }),
            result => result,
        }
    }

    /// An unattended run keeps its first error in the report.
    fn handle_error(&self, error: CliError, report: &mut Report) -> Result<(), CliError> {
        if !self.is_unattended {
            return Err(error);
        }
        report.error.get_or_insert_with(|| error.to_string());
        Ok(())
    }

    pub async fn carry_out(
        &self,
        plan: Plan,
        report: &mut Report,
        save_keys: &mut impl FnMut(&Report) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        report.differences.extend(plan.differences);
        report.warnings.extend(plan.warnings);
        plan.errors.into_iter().try_for_each(|error| self.handle_error(error, report))?;

        for change in plan.changes {
            if self.is_dry_run {
                report.changes.extend(change.descriptions);
                continue;
            }

            let position = change.position.clone();
            let result = Box::pin(change.run(&self.api, &self.declaration, report)).await;
            save_keys(report)?;
            if let Err(error) = result {
                let advice = "\nThe changes before this one were made. To continue, apply the file again.";
                let advice = if self.is_unattended { "" } else { advice };
                self.handle_error(CliError::Failed(format!("{position}: {error}{advice}")), report)?;
            }
        }
        Ok(())
    }

    async fn plan_accounts(
        &self,
        declared_accounts: &[DeclaredAccount<'_>],
        merge: &mut Merge,
    ) -> Result<Plan, CliError> {
        let api = &self.api;
        let existing = api.list_accounts().await?;
        let cells = api.call(endpoints::cells::LIST).await?;
        let overview = api.call(endpoints::backups::OVERVIEW).await?;

        let find = |email: &str| existing.iter().find(|account| account.email.to_lowercase() == email);
        let mut plan = Plan::default();
        for declared in declared_accounts {
            let email = declared.table.email.to_lowercase();
            let current = find(&email);
            let decision = merge.decide(&format!("{ACCOUNT_PREFIX}{email}"), EXISTS, current.is_some());
            let result = match current {
                Some(current) => self.plan_existing_account(declared, current, &cells).await,
                None if decision == Decision::Apply => {
                    self.plan_new_account(declared, &existing, &cells, &overview, merge).await
                }
                None => {
                    plan.differences.push(format!("account {} does not exist", declared.label));
                    continue;
                }
            };
            merge.take_staged();
            plan.append(self.or_empty_plan(result)?);
        }

        // A purged account counts as new if the file has omitted it in between.
        for (item, _) in merge.omitted(ACCOUNT_PREFIX) {
            if find(&item[ACCOUNT_PREFIX.len()..]).is_none() {
                merge.settle(&item, None);
            }
        }

        backups::plan_accounts(self.source, self.file, &overview, &existing, merge, &mut plan);
        Ok(plan)
    }

    async fn plan_new_account(
        &self,
        declared: &DeclaredAccount<'_>,
        existing: &[Account],
        cells: &[Cell],
        overview: &BackupOverview,
        fleet_merge: &mut Merge,
    ) -> Result<Plan, CliError> {
        declared.check_regions(None, cells)?;
        let request = declared.creation(existing)?;

        // A fleet that has not made a backup yet may replace a lost one, and an empty account would block the restore.
        let is_new_fleet = overview.accounts.iter().all(|account| account.last_backup.is_none());
        if overview.target.is_some() && is_new_fleet && !self.should_overwrite {
            let mut stored = list_stored_backups(&self.api).await?;
            stored.retain(|backups| backups.cell.is_none() && !backups.purged && !backups.points.is_empty());
            if let Some(backups) = stored.iter().find(|backups| backups.display_name.as_ref() == Some(&request.name)) {
                let advice = format!(
                    "start again with `--restore RECOVERY_FILE`, run `bulkhead backup restore {}`, or apply with \
                     --overwrite",
                    backups.account_id
                );
                let reason = format!("the backup target has an account of this name, so none was created; {advice}");
                return Err(declared.error(&[], reason));
            }
        }

        let mut plan = Plan::default();
        let description = format!("account {}: create it, with an access key", declared.label);
        let position = self.source.position(&["accounts", declared.label]);
        plan.add(position, [description], Action::CreateAccount(Box::new(request)));
        plan.record_with_last(fleet_merge);

        let merge = Merge::new(AppliedItems { is_known: true, is_writable: true, ..AppliedItems::default() }, false);
        let mut planner = Planner::new(declared, AccountKey::New(declared.table.email.clone()), merge);
        let mut current = CurrentAccount::default();
        current.fetch_bucket_owners(&self.api, declared).await?;
        accounts::plan_settings(&mut planner, None, &current)?;
        accounts::plan_resources(&mut planner, &current)?;
        plan.append(planner.finish());
        Ok(plan)
    }

    async fn plan_existing_account(
        &self,
        declared: &DeclaredAccount<'_>,
        account: &Account,
        cells: &[Cell],
    ) -> Result<Plan, CliError> {
        match account.state {
            AccountState::Active | AccountState::Suspended => {}
            AccountState::Creating => {
                return Err(
                    declared.error(&[], "an earlier attempt to create it is not finished; retry in two minutes")
                );
            }
            AccountState::Deleting | AccountState::Deleted | AccountState::Purging => {
                let difference = format!("account {} is deleted", declared.label);
                return Ok(Plan { differences: vec![difference], ..Plan::default() });
            }
        }

        let mut planner = self.planner(declared, account).await?;
        let mut current = CurrentAccount::default();
        current.fetch_regions(&self.api, declared, account, cells).await?;
        planner.plan.errors.extend(declared.check_regions(Some(account), cells).err());
        if planner.plan.errors.is_empty() {
            accounts::plan_settings(&mut planner, Some(account), &current)?;
        }

        if account.state == AccountState::Active {
            self.plan_resources(&mut planner, account).await?;
            return Ok(planner.finish());
        }
        if planner.merge.is_known() && !accounts::have_resources_changed(&planner)? {
            planner.add_warning("it stays suspended. Its buckets and users were skipped.");
            return Ok(planner.finish());
        }

        // A first record without the buckets and users would make them look new once the account is resumed.
        let mut plan = if planner.merge.is_known() { planner.finish() } else { Plan::default() };
        let reason = "the account is suspended, so its keys, users and buckets can be changed only after it is resumed";
        match self.is_unattended {
            true => plan.errors.push(declared.error(&[], reason)),
            false => plan.differences.push(format!("account {}: {reason}", declared.label)),
        }
        Ok(plan)
    }

    pub async fn planner<'p>(
        &self,
        declared: &'p DeclaredAccount<'p>,
        account: &Account,
    ) -> Result<Planner<'p>, CliError> {
        let mut merge = self.declaration.load(&self.api, Some(account.account_id), self.should_overwrite).await?;
        let is_active = account.state == AccountState::Active;
        if let Some(text) = declared.table.exported.as_ref().filter(|_| merge.is_writable() && is_active) {
            let fingerprints = text.split_whitespace().map(str::to_owned).collect();
            if merge.is_new_export(&fingerprints) {
                merge = merge.with_exported_state(fingerprints, &export::current_items(&self.api, account).await?);
            }
        }
        Ok(Planner::new(declared, AccountKey::Existing(account.account_id), merge))
    }

    pub async fn plan_resources(&self, planner: &mut Planner<'_>, account: &Account) -> Result<(), CliError> {
        let declared = planner.account;
        let mut current = CurrentAccount::default();
        current.fetch_resources(&self.api, declared, account.account_id, &planner.merge).await?;
        current.fetch_bucket_owners(&self.api, declared).await?;
        accounts::plan_resources(planner, &current)
    }
}
