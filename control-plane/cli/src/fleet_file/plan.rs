//! The list of changes that makes a fleet match its file, and how each change is carried out.

use super::{backup_target, host_wait};
use crate::{
    CliError, Connection, WaitOption,
    account_limits::quota_warning,
    declarations::{Declaration, set_key_disabled},
    endpoints::{
        accounts::{self, ResourceChange},
        backups,
        host_config::{self, SetHostConfig},
        settings, standbys,
    },
    limits::OPERATION_WAIT_SECONDS,
    restore::unused_accounts::restore_advice,
    setting,
};
use bulkhead_api::{
    AddStandby, BackupScope, BackupTarget, CreateAccount, CreateUser, CreateUserKey, CreatedAccount, SetRegions,
    SetSetting, Setting,
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits,
    api::{
        cell::CreatedUserKey,
        control_plane::Quota,
        custom_keys::{SavedKey, SetKey},
        declarations::{ItemUpdates, Merge},
    },
};
use serde::Serialize;

/// Stands for the account's id in a policy, because the id of a new account is not known in advance.
pub const ACCOUNT_PLACEHOLDER: &str = "{account}";

#[derive(Default)]
pub struct Plan {
    /// In the order in which they are made. Those that wait come before those that create keys, so that new secrets
    /// are printed soon after they are created.
    pub changes: Vec<Change>,
    /// What stays different from the declaration, because the declaration has not changed there.
    pub differences: Vec<String>,
    /// Why parts of the declaration cannot be applied.
    pub errors: Vec<CliError>,
    pub warnings: Vec<String>,
}

pub struct Change {
    /// The line of the file that asks for the change.
    pub position: String,
    /// Empty for a step that only waits, checks or keeps records.
    pub descriptions: Vec<String>,
    pub action: Action,
    /// The account whose record gets `updates`, or `None` for the record of the fleet.
    pub scope: Option<AccountKey>,
    pub updates: ItemUpdates,
}

pub enum Action {
    /// Only updates the record.
    Record,
    ConfigureHosts(SetHostConfig),
    /// Waits until the hosts run the configuration that is already stored.
    WaitForHosts,
    SetSetting(String, SetSetting),
    WaitForSetting(Box<Setting>),
    CreateAccount(Box<CreateAccount>),
    ChangeAccount(AccountKey, AccountChange),
    SetBackupTarget {
        target: Box<BackupTarget>,
        previous: Option<Box<BackupTarget>>,
    },
    BackUpAllAccounts,
}

#[derive(Clone)]
pub enum AccountKey {
    Existing(AccountId),
    /// The email address of an account that an earlier change creates.
    New(String),
}

pub enum AccountChange {
    Quota(Quota),
    Limits(Box<AccountLimits>),
    Regions(Vec<String>),
    AddStandby(String),
    CreateUser { name: String, with_key: bool },
    SetKey(Box<SetKey>),
    SetKeyDisabled(AccessKeyId, bool),
    Resource(ResourceChange),
    StartBackups,
}

/// The result of `apply`, as `--json` prints it.
#[derive(Default, Serialize)]
pub struct Report {
    pub dry_run: bool,
    /// The changes that were made, or that a dry run would make.
    pub changes: Vec<String>,
    pub accounts: Vec<CreatedAccount>,
    pub user_keys: Vec<NewUserKey>,
    /// The declared keys whose secrets were generated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub custom_keys: Vec<SavedKey>,
    /// What was left different from the file, because the file has not changed there.
    pub differences: Vec<String>,
    pub warnings: Vec<String>,
    /// The reason that the remaining changes were not made.
    pub error: Option<String>,
    /// Whether the backup target was set, and belongs to another fleet.
    #[serde(skip)]
    pub has_foreign_target: bool,
}

#[derive(Serialize)]
pub struct NewUserKey {
    pub account_id: AccountId,
    #[serde(flatten)]
    pub key: CreatedUserKey,
}

impl Plan {
    /// Adds a change of the fleet. It has no descriptions if it only waits or checks.
    pub fn add(&mut self, position: String, descriptions: impl IntoIterator<Item = String>, action: Action) {
        let descriptions = Vec::from_iter(descriptions);
        self.changes.push(Change { position, descriptions, action, scope: None, updates: ItemUpdates::new() });
    }

    /// Records the staged items of the fleet once the last change has been made, or at once if there is none.
    pub fn record_with_last(&mut self, merge: &mut Merge) {
        let updates = merge.take_staged();
        match self.changes.last_mut() {
            Some(change) => change.updates.extend(updates),
            None => updates.iter().for_each(|(item, value)| merge.settle(item, value.as_deref())),
        }
    }

    /// Records the items that need no change before all changes.
    pub fn record_first(&mut self, position: String, scope: Option<AccountKey>, merge: &mut Merge) {
        let updates = merge.take_settled();
        if merge.is_writable() && (!updates.is_empty() || !merge.is_known()) {
            self.changes
                .insert(0, Change { position, descriptions: Vec::new(), action: Action::Record, scope, updates });
        }
    }

    pub fn append(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.differences.extend(other.differences);
        self.errors.extend(other.errors);
        self.warnings.extend(other.warnings);
    }

    pub fn descriptions(&self) -> Vec<String> {
        self.changes.iter().flat_map(|change| change.descriptions.clone()).collect()
    }
}

impl Change {
    /// Makes the change, and updates the declaration's record.
    pub async fn run(self, api: &Connection, declaration: &Declaration, report: &mut Report) -> Result<(), CliError> {
        let account = self.scope.map(|key| key.resolve(report)).transpose()?;
        match self.action {
            Action::Record => declaration.save(api, account, &self.updates).await?,
            action => declaration.record_change(api, account, &self.updates, Box::pin(action.run(api, report))).await?,
        }
        report.changes.extend(self.descriptions);
        Ok(())
    }
}

impl AccountKey {
    fn resolve(&self, report: &Report) -> Result<AccountId, CliError> {
        match self {
            Self::Existing(id) => Ok(*id),
            Self::New(email) => {
                let id = report.accounts.iter().find(|account| account.email == *email).map(|new| new.account_id);
                id.ok_or_else(|| CliError::Failed(format!("the account {email} was not created")))
            }
        }
    }
}

impl Action {
    async fn run(self, api: &Connection, report: &mut Report) -> Result<(), CliError> {
        let wait = WaitOption { wait: OPERATION_WAIT_SECONDS };
        match self {
            Self::Record => {}
            Self::ConfigureHosts(request) => {
                let warnings = host_wait::configure(api, &request).await?;
                report.warnings.extend(warnings);
            }
            Self::WaitForHosts => {
                let changed_at = api.call(host_config::SHOW).await?.changed_at;
                let warnings = host_wait::resume(api, changed_at).await?;
                report.warnings.extend(warnings);
            }
            Self::SetSetting(name, request) => {
                let changing_setting = api.call_with_body(settings::SET.with_ids(&name), &request).await?;
                setting::watch(api, changing_setting, wait).await?;
            }
            Self::WaitForSetting(changing_setting) => {
                setting::watch(api, *changing_setting, wait).await?;
            }
            Self::CreateAccount(request) => {
                let account = api.call_with_body(accounts::CREATE, &*request).await?;
                let warning = quota_warning(api, &account.cell, &request.quota).await;
                report.add_formatted_warnings(&warning);
                report.accounts.push(account);
            }
            Self::ChangeAccount(key, change) => change.run(api, key.resolve(report)?, report).await?,
            Self::SetBackupTarget { target, previous } => {
                backup_target::set(api, &target, previous.as_deref(), report).await?;
            }
            Self::BackUpAllAccounts => {
                if let Err(error) = api.call_with_body(backups::START, &BackupScope::All).await {
                    return Err(restore_advice(api).await.map_or(error, |advice| CliError::Failed(advice.into())));
                }
            }
        }

        Ok(())
    }
}

impl AccountChange {
    async fn run(self, api: &Connection, id: AccountId, report: &mut Report) -> Result<(), CliError> {
        match self {
            Self::Quota(quota) => {
                let account = api.call_with_body(accounts::SET_QUOTA.with_ids(&id), &quota).await?;
                let warning = quota_warning(api, &account.cell, &quota).await;
                report.add_formatted_warnings(&warning);
            }
            Self::Limits(limits) => {
                api.call_with_body(accounts::SET_LIMITS.with_ids(&id), &*limits).await?;
            }
            Self::Regions(regions) => {
                api.call_with_body(standbys::SET_REGIONS.with_ids(&id), &SetRegions { regions }).await?;
            }
            Self::AddStandby(region) => {
                let request = AddStandby { region: Some(region), cell: None };
                api.call_with_body(standbys::ADD.with_ids(&id), &request).await?;
            }
            Self::CreateUser { name, with_key } => {
                let user = api.call_with_body(accounts::CREATE_USER.with_ids(&id), &CreateUser { name }).await?;
                if with_key {
                    let endpoint = accounts::CREATE_USER_KEY.with_ids(&id, &user.name);
                    let key = api.call_with_body(endpoint, &CreateUserKey::default()).await?;
                    report.user_keys.push(NewUserKey { account_id: id, key });
                }
            }
            Self::SetKey(mut request) => {
                request.policy =
                    request.policy.take().map(|policy| policy.replace(ACCOUNT_PLACEHOLDER, &id.to_string()));
                let saved = api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(&id), &*request).await?;
                report.custom_keys.extend(saved.secret_access_key.is_some().then_some(saved));
            }
            Self::SetKeyDisabled(key, is_disabled) => {
                if !set_key_disabled(api, id, &key, is_disabled).await? {
                    let state = "stays disabled, because it was also disabled by hand; see `bulkhead key enable`";
                    report.differences.push(format!("account {id}: access key {key} {state}"));
                }
            }
            Self::Resource(mut change) => {
                if let ResourceChange::SetBucketPolicy { policy, .. } | ResourceChange::SetUserPolicy { policy, .. } =
                    &mut change
                {
                    *policy = policy.replace(ACCOUNT_PLACEHOLDER, &id.to_string());
                }
                api.call_with_body(accounts::CHANGE_RESOURCE.with_ids(&id), &change).await?;
            }
            Self::StartBackups => {
                api.call_with_body(backups::START, &BackupScope::Account(id)).await?;
            }
        }

        Ok(())
    }
}

impl Report {
    /// Adds warnings that another command has formatted for printing.
    fn add_formatted_warnings(&mut self, text: &str) {
        self.warnings.extend(text.lines().map(|line| line.trim_start_matches("Warning: ").to_owned()));
    }
}
