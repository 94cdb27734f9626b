//! Reads the parts of an existing account that a declaration lists, or once listed.

use super::{
    accounts::DeclaredAccount,
    buckets::POLICY_PREFIX as BUCKET_POLICY_PREFIX,
    keys::{self, SecretState},
    users::POLICY_PREFIX as USER_POLICY_PREFIX,
};
use crate::{
    CliError, Connection,
    endpoints::{
        accounts::{self, AccountResources, ResourceSelection, SELECTED_RESOURCES_MAX},
        buckets, standbys,
    },
};
use bulkhead_api::{Account, Cell, StandbyState};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{cell::User, custom_keys::CustomKey, declarations::Merge},
};
use std::collections::{BTreeMap, BTreeSet};

/// The default value describes an account that does not exist yet.
#[derive(Default)]
pub struct CurrentAccount {
    pub withdrawn_regions: Vec<String>,
    /// The regions that have a standby or the account itself.
    pub regions_with_copy: Vec<String>,
    pub users: Vec<User>,
    pub custom_keys: Vec<CustomKey>,
    pub secrets: BTreeMap<AccessKeyId, SecretState>,
    pub resources: AccountResources,
    /// The owners of declared buckets that the account does not have.
    pub bucket_owners: BTreeMap<String, AccountId>,
}

impl CurrentAccount {
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.iter().find(|user| user.name.eq_ignore_ascii_case(name))
    }

    pub fn custom_key(&self, id: &str) -> Option<&CustomKey> {
        self.custom_keys.iter().find(|key| key.access_key_id.as_str() == id)
    }

    pub async fn fetch_regions(
        &mut self,
        api: &Connection,
        declared: &DeclaredAccount<'_>,
        account: &Account,
        cells: &[Cell],
    ) -> Result<(), CliError> {
        let id = account.account_id;
        if declared.table.regions.iter().flatten().any(|region| !account.regions.contains(region)) {
            self.withdrawn_regions = api.call(accounts::SHOW_WITHDRAWN.with_ids(&id)).await?.regions;
        }

        if declared.table.standbys.is_some() {
            let mut copies = api.call(standbys::LIST_FOR_ACCOUNT.with_ids(&id)).await?;
            copies.retain(|standby| standby.state != StandbyState::Deleting);
            self.regions_with_copy = copies.into_iter().map(|standby| standby.region).collect();

            // After a failover, the account is served from the region of its former standby.
            let own_cell = cells.iter().filter(|cell| cell.cell == account.cell);
            self.regions_with_copy.extend(own_cell.map(|cell| cell.region.clone()));
        }
        Ok(())
    }

    pub async fn fetch_resources(
        &mut self,
        api: &Connection,
        declared: &DeclaredAccount<'_>,
        id: AccountId,
        merge: &Merge,
    ) -> Result<(), CliError> {
        self.users = api.call(accounts::LIST_USERS.with_ids(&id)).await?;
        self.custom_keys = api.call(accounts::LIST_CUSTOM_KEYS.with_ids(&id)).await?;
        self.secrets = keys::fetch_secret_states(api, declared, id, &self.custom_keys).await?;

        let users_with_policies = declared.table.users.iter().filter(|(_, user)| !user.policies.is_empty());
        let mut user_names = recorded_owners(merge, USER_POLICY_PREFIX);
        user_names.extend(users_with_policies.map(|(name, _)| name.to_ascii_lowercase()));
        let user_names = user_names.iter().filter_map(|name| self.user(name)).map(|user| user.name.clone()).collect();

        let mut bucket_names = recorded_owners(merge, BUCKET_POLICY_PREFIX);
        bucket_names.extend(declared.table.buckets.keys().cloned());
        self.resources = fetch_settings(api, id, Vec::from_iter(bucket_names), user_names).await?;
        Ok(())
    }

    pub async fn fetch_bucket_owners(
        &mut self,
        api: &Connection,
        declared: &DeclaredAccount<'_>,
    ) -> Result<(), CliError> {
        for name in declared.table.buckets.keys().filter(|name| !self.resources.buckets.contains_key(*name)) {
            let claim = api.call_optional(buckets::SHOW.with_ids(name)).await?;
            self.bucket_owners.extend(claim.map(|claim| (name.clone(), claim.account)));
        }
        Ok(())
    }
}

/// Returns the names that follow `prefix` in the recorded items that have not been declared so far.
pub fn recorded_owners(merge: &Merge, prefix: &str) -> BTreeSet<String> {
    let items = merge.omitted(prefix);
    items.iter().filter_map(|(item, _)| Some(item[prefix.len()..].split_once('/')?.0.to_owned())).collect()
}

/// Reads the settings of buckets and the policies of existing users.
pub async fn fetch_settings(
    api: &Connection,
    id: AccountId,
    mut buckets: Vec<String>,
    mut users: Vec<String>,
) -> Result<AccountResources, CliError> {
    let mut resources = AccountResources::default();
    while !buckets.is_empty() || !users.is_empty() {
        let selection = ResourceSelection {
            buckets: buckets.split_off(buckets.len().saturating_sub(SELECTED_RESOURCES_MAX)),
            users: users.split_off(users.len().saturating_sub(SELECTED_RESOURCES_MAX)),
            check_empty: false,
        };
        let page = api.call_with_body(accounts::READ_RESOURCES.with_ids(&id), &selection).await?;
        resources.buckets.extend(page.buckets);
        resources.user_policies.extend(page.user_policies);
    }
    Ok(resources)
}
