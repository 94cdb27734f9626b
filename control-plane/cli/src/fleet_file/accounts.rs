//! Plans accounts with their quotas, limits, regions and standbys. An account is identified by its email address.

use super::{
    keys,
    plan::{AccountChange, AccountKey, Action, Plan},
    resources,
    schema::{self, FleetFile},
    source::{Source, child},
};
use crate::{
    CliError, Connection,
    account_limits::quota_text,
    amount,
    endpoints::{accounts, standbys},
};
use bulkhead_api::{Account, Cell, CreateAccount, StandbyState};
use bulkhead_control_plane::directory::rules::account::{check_email, check_name};
use bulkhead_model::{
    AccountLimits, LimitKind,
    api::control_plane::{AccountState, Quota, Reservation, ResourceKind},
};
use std::collections::BTreeSet;
use toml::Value;

/// An account's table in the fleet file.
pub struct DeclaredAccount<'a> {
    pub source: &'a Source,
    /// The name of the table.
    pub label: &'a str,
    pub table: &'a schema::Account,
}

/// Returns the file's accounts, after checking everything that does not depend on the fleet.
pub fn parse<'a>(source: &'a Source, file: &'a FleetFile) -> Result<Vec<DeclaredAccount<'a>>, CliError> {
    let mut emails = BTreeSet::new();
    let mut key_ids = BTreeSet::new();
    let mut accounts = Vec::new();
    for (label, table) in &file.accounts {
        let account = DeclaredAccount { source, label, table };
        check_name(account.name()).map_err(|error| account.error(&["name"], error))?;
        check_email(&table.email).map_err(|error| account.error(&["email"], error))?;
        if !emails.insert(table.email.to_lowercase()) {
            return Err(account.error(&["email"], "another account in this file has the same address"));
        }
        if table.regions.as_ref().is_some_and(Vec::is_empty) {
            return Err(account.error(&["regions"], "an account needs at least one region"));
        }

        account.quota(Quota::default())?;
        account.limits(AccountLimits::default())?;
        resources::validate(&account)?;
        keys::validate(&account, &mut key_ids)?;
        accounts.push(account);
    }

    Ok(accounts)
}

impl DeclaredAccount<'_> {
    pub fn name(&self) -> &str {
        self.table.name.as_deref().unwrap_or(self.label)
    }

    pub fn error(&self, keys: &[&str], reason: impl std::fmt::Display) -> CliError {
        self.source.error(&child(&["accounts", self.label], keys), reason)
    }

    fn add_action(&self, plan: &mut Plan, keys: &[&str], description: &str, action: Action) {
        let position = self.source.position(&child(&["accounts", self.label], keys));
        plan.add(position, format!("account {}: {description}", self.label), action);
    }

    pub fn add(&self, plan: &mut Plan, keys: &[&str], description: &str, key: &AccountKey, change: AccountChange) {
        self.add_action(plan, keys, description, Action::ChangeAccount(key.clone(), change));
    }

    /// Parses a number such as 1000 or "500GiB". Returns `None` for the word `unset`.
    pub fn amount(&self, keys: &[&str], value: &Value, unset: &str) -> Result<Option<u64>, CliError> {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if text == unset {
            return Ok(None);
        }
        amount::parse(&text).map(Some).map_err(|reason| self.error(keys, format!("{reason}, or \"{unset}\"")))
    }

    /// Returns `quota` with the file's values.
    fn quota(&self, mut quota: Quota) -> Result<Quota, CliError> {
        for (name, value) in self.table.quota.iter() {
            let keys = ["quota", name.as_str()];
            let field = match name.as_str() {
                "bytes" => &mut quota.bytes,
                "objects" => &mut quota.objects,
                "buckets" => &mut quota.buckets,
                _ => return Err(self.error(&keys, "no such quota; expected bytes, objects or buckets")),
            };
            *field = self.amount(&keys, value, "none")?;
            quota.validate().map_err(|reason| self.error(&keys, reason))?;
        }
        Ok(quota)
    }

    /// Returns `limits` with the file's values.
    fn limits(&self, mut limits: AccountLimits) -> Result<AccountLimits, CliError> {
        for (name, value) in self.table.limits.iter() {
            let keys = ["limits", name.as_str()];
            let Some(limit) = LimitKind::ALL.into_iter().find(|limit| limit.name() == name.as_str()) else {
                let names = LimitKind::ALL.map(LimitKind::name).join(", ");
                return Err(self.error(&keys, format!("no such limit; expected one of {names}")));
            };
            limits.set(limit, self.amount(&keys, value, "default")?);
            limits.validate().map_err(|error| self.error(&keys, error))?;
        }
        Ok(limits)
    }

    pub async fn plan(
        &self,
        api: &Connection,
        existing: &[Account],
        cells: &[Cell],
        plan: &mut Plan,
    ) -> Result<(), CliError> {
        let email = self.table.email.to_lowercase();
        let current = existing.iter().find(|account| account.email.to_lowercase() == email);
        match current.map(|account| account.state) {
            None | Some(AccountState::Active | AccountState::Suspended) => {}
            Some(AccountState::Creating) => {
                return Err(self.error(&[], "an earlier attempt to create it is not finished; retry in two minutes"));
            }
            Some(AccountState::Deleting | AccountState::Deleted | AccountState::Purging) => {
                plan.warnings.push(format!(
                    "account {} is deleted, and was skipped. Remove it from the file, or it will be created again, \
                     empty, after it has been purged.",
                    self.label
                ));
                return Ok(());
            }
        }

        self.check_regions(current, cells)?;
        let Some(current) = current else {
            let key = self.plan_creation(existing, plan)?;
            self.plan_standbys(&key, &[], plan);
            return resources::plan(api, self, &key, plan).await;
        };

        self.check_no_region_is_withdrawn(api, current).await?;
        let key = AccountKey::Existing(current.account_id);
        self.plan_update(current, &key, plan)?;
        if self.table.standbys.is_some() {
            let mut copies = api.call(standbys::LIST_FOR_ACCOUNT.with_ids(&current.account_id)).await?;
            copies.retain(|standby| standby.state != StandbyState::Deleting);

            // After a failover, the account is served from the region of its former standby.
            let mut regions: Vec<String> = copies.into_iter().map(|standby| standby.region).collect();
            regions.extend(cells.iter().filter(|cell| cell.cell == current.cell).map(|cell| cell.region.clone()));
            self.plan_standbys(&key, &regions, plan);
        }

        if current.state == AccountState::Suspended {
            plan.warnings.push(format!("account {} stays suspended. Its buckets and users were skipped.", self.label));
            return Ok(());
        }
        resources::plan(api, self, &key, plan).await
    }

    fn check_regions(&self, current: Option<&Account>, cells: &[Cell]) -> Result<(), CliError> {
        let current_regions = current.map(|account| account.regions.clone()).unwrap_or_default();
        let is_known =
            |region: &String| current_regions.contains(region) || cells.iter().any(|cell| cell.region == *region);
        for (name, regions) in [("regions", &self.table.regions), ("standbys", &self.table.standbys)] {
            if let Some(region) = regions.iter().flatten().find(|region| !is_known(region)) {
                return Err(self.error(&[name], format!("region {region:?} has no cells; see `bulkhead fleet`")));
            }
        }

        let allowed_regions = self.table.regions.as_ref().unwrap_or(&current_regions);
        match self.table.standbys.iter().flatten().find(|region| !allowed_regions.contains(region)) {
            Some(region) => Err(self.error(&["standbys"], format!("{region} must also be listed in regions"))),
            None => Ok(()),
        }
    }

    async fn check_no_region_is_withdrawn(&self, api: &Connection, current: &Account) -> Result<(), CliError> {
        let mut added_regions = self.table.regions.clone().unwrap_or_default();
        added_regions.retain(|region| !current.regions.contains(region));
        if added_regions.is_empty() {
            return Ok(());
        }

        let withdrawn = api.call(accounts::SHOW_WITHDRAWN.with_ids(&current.account_id)).await?;
        let Some(region) = added_regions.iter().find(|region| withdrawn.regions.contains(region)) else {
            return Ok(());
        };
        let reason = format!(
            "region {region} was withdrawn from this account; remove it from the file, or allow it again with \
             `bulkhead account regions {} {} {region}`",
            self.table.email,
            current.regions.join(" ")
        );
        Err(self.error(&["regions"], reason))
    }

    fn plan_creation(&self, existing: &[Account], plan: &mut Plan) -> Result<AccountKey, CliError> {
        if self.table.name.is_none()
            && let Some(other) = existing.iter().find(|account| account.display_name == self.label)
        {
            let reason = format!("this account has the address {}, which cannot be changed", other.email);
            return Err(self.error(&["email"], reason));
        }

        // The account must not be placed in a region that is meant for a standby.
        let regions = self.table.regions.clone().unwrap_or_default();
        let standby_regions = self.table.standbys.clone().unwrap_or_default();
        let home_regions: Vec<String> =
            regions.iter().filter(|region| !standby_regions.contains(region)).cloned().collect();
        if home_regions.is_empty() && !standby_regions.is_empty() {
            return Err(self.error(&["regions"], "list a region for the account itself, besides those of its standbys"));
        }

        let is_unlimited = |name: &str| self.table.quota.get(name).and_then(Value::as_str) == Some("none");
        let resources = [("bytes", ResourceKind::Bytes), ("objects", ResourceKind::Objects)];
        let request = CreateAccount {
            name: self.name().to_owned(),
            email: self.table.email.clone(),
            limits: self.limits(AccountLimits::default())?,
            quota: self.quota(Quota::default())?,
            reserve: Reservation::default(),
            unlimited: resources.into_iter().filter(|(name, _)| is_unlimited(name)).map(|(_, kind)| kind).collect(),
            regions: home_regions,
            anti_affinity_group: self.table.apart.clone(),
            key: keys::first_root_key(self)?,
        };
        self.add_action(plan, &[], "create it, with an access key", Action::CreateAccount(Box::new(request)));

        let key = AccountKey::New(self.table.email.clone());
        if !standby_regions.is_empty() {
            let description = format!("allow the regions {}", regions.join(", "));
            self.add(plan, &["regions"], &description, &key, AccountChange::Regions(regions));
        }
        Ok(key)
    }

    fn plan_update(&self, current: &Account, key: &AccountKey, plan: &mut Plan) -> Result<(), CliError> {
        if current.display_name != self.name() {
            let reason =
                format!("this address belongs to the account {:?}, which cannot be renamed", current.display_name);
            return Err(self.error(&["email"], reason));
        }
        if self.table.apart.is_some() && self.table.apart != current.anti_affinity_group {
            return Err(self.error(&["apart"], "the group of an existing account cannot be changed"));
        }

        let quota = self.quota(current.quota)?;
        if quota != current.quota {
            let description = format!("set the quota to {} (was {})", quota_text(&quota), quota_text(&current.quota));
            self.add(plan, &["quota"], &description, key, AccountChange::Quota(quota));
        }

        let limits = self.limits(current.limits)?;
        if limits != current.limits {
            let format_limit =
                |value: Option<u64>| value.map_or_else(|| "default".to_owned(), |value| value.to_string());
            let changed_limits =
                LimitKind::ALL.into_iter().filter(|limit| limits.get(*limit) != current.limits.get(*limit));
            let parts: Vec<String> = changed_limits
                .map(|limit| {
                    let old_value = format_limit(current.limits.get(limit));
                    format!("{limit} to {} (was {old_value})", format_limit(limits.get(limit)))
                })
                .collect();
            self.add(
                plan,
                &["limits"],
                &format!("set {}", parts.join(", ")),
                key,
                AccountChange::Limits(Box::new(limits)),
            );
        }

        if let Some(regions) = &self.table.regions
            && BTreeSet::from_iter(regions) != BTreeSet::from_iter(&current.regions)
        {
            let description = format!("allow the regions {} (was {})", regions.join(", "), current.regions.join(", "));
            self.add(plan, &["regions"], &description, key, AccountChange::Regions(regions.clone()));
        }

        Ok(())
    }

    fn plan_standbys(&self, key: &AccountKey, regions_with_copy: &[String], plan: &mut Plan) {
        for region in self.table.standbys.iter().flatten().filter(|region| !regions_with_copy.contains(region)) {
            let description = format!("add a standby in {region}, which is copied in the background");
            self.add(plan, &["standbys"], &description, key, AccountChange::AddStandby(region.clone()));
        }
    }
}
