//! The list of changes that makes a fleet match its file, and how each change is carried out.

use super::{backup_target, host_wait};
use crate::{
    CliError, Connection, WaitOption,
    account_limits::quota_warning,
    endpoints::{
        accounts::{self, ResourceChange},
        backups,
        host_config::{self, SetHostConfig},
        settings, standbys,
    },
    limits::OPERATION_WAIT_SECONDS,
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
    /// The number of changes that come before those of accounts.
    pub fleet_change_count: usize,
    /// Whether the changes affect the backup target that a recovery file holds.
    pub outdates_recovery_file: bool,
    pub warnings: Vec<String>,
}

pub struct Change {
    /// The line of the file that asks for the change.
    pub position: String,
    /// Empty for a step that only waits, checks or keeps records.
    pub descriptions: Vec<String>,
    pub action: Action,
}

pub enum Action {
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
    RecordUserNames(Vec<String>),
    SetKey(Box<SetKey>),
    RecordKeyIds(Vec<AccessKeyId>),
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
    pub warnings: Vec<String>,
    /// The reason that the remaining changes were not made.
    pub error: Option<String>,
}

#[derive(Serialize)]
pub struct NewUserKey {
    pub account_id: AccountId,
    #[serde(flatten)]
    pub key: CreatedUserKey,
}

impl Plan {
    pub fn add(&mut self, position: String, description: String, action: Action) {
        self.changes.push(Change { position, descriptions: vec![description], action });
    }

    pub fn add_unlisted(&mut self, position: String, action: Action) {
        self.changes.push(Change { position, descriptions: Vec::new(), action });
    }

    pub fn descriptions(&self) -> Vec<String> {
        self.changes.iter().flat_map(|change| change.descriptions.clone()).collect()
    }
}

impl Action {
    pub async fn run(self, api: &Connection, report: &mut Report) -> Result<(), CliError> {
        let wait = WaitOption { wait: OPERATION_WAIT_SECONDS };
        match self {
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
            Self::ChangeAccount(AccountKey::Existing(id), change) => change.run(api, id, report).await?,
            Self::ChangeAccount(AccountKey::New(email), change) => {
                let id = report.accounts.iter().find(|account| account.email == email).map(|new| new.account_id);
                let id = id.ok_or_else(|| CliError::Failed(format!("the account {email} was not created")))?;
                change.run(api, id, report).await?;
            }
            Self::SetBackupTarget { target, previous } => {
                backup_target::set(api, &target, previous.as_deref(), &mut report.warnings).await?;
            }
            Self::BackUpAllAccounts => {
                api.call_with_body(backups::START, &BackupScope::All).await?;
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
            Self::RecordUserNames(names) => {
                api.call_with_body(accounts::RECORD_USER_NAMES.with_ids(&id), &names).await?;
            }
            Self::SetKey(mut request) => {
                request.policy =
                    request.policy.take().map(|policy| policy.replace(ACCOUNT_PLACEHOLDER, &id.to_string()));
                let saved = api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(&id), &*request).await?;
                report.custom_keys.extend(saved.secret_access_key.is_some().then_some(saved));
            }
            Self::RecordKeyIds(ids) => {
                api.call_with_body(accounts::RECORD_KEY_IDS.with_ids(&id), &ids).await?;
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
