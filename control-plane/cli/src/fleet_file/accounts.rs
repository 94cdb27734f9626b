//! Plans accounts with their quotas, limits, regions and standbys. An account is identified by its email address.

use super::{
    buckets,
    current_account::CurrentAccount,
    keys,
    plan::{AccountChange, AccountKey},
    planner::{Planner, Presence},
    schema::{self, FleetFile, Reference},
    source::{Source, child},
    users,
    withdrawals::{self, KEY_PREFIX, MARK_PREFIX, USER_PREFIX},
};
use crate::{CliError, account_limits::quota_text, amount};
use bulkhead_api::{Account, Cell, CreateAccount, check_email, check_name};
use bulkhead_model::{
    AccountId, AccountLimits, LimitKind,
    api::{
        control_plane::{Quota, Reservation, ResourceKind},
        declarations::Merge,
    },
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

/// Decides about an amount from its name, its declared value and its current value.
trait ShouldSet: FnMut(&str, Option<u64>, Option<u64>) -> bool {}
impl<F: FnMut(&str, Option<u64>, Option<u64>) -> bool> ShouldSet for F {}

fn set_all(_name: &str, _declared: Option<u64>, _current: Option<u64>) -> bool {
    true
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

        account.quota(Quota::default(), set_all)?;
        account.limits(AccountLimits::default(), set_all)?;
        users::validate(&account)?;
        buckets::validate(&account)?;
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

    pub fn read_policy(&self, keys: &[&str], value: &Value) -> Result<String, CliError> {
        let text = match (value.as_str(), Reference::from_value(value)) {
            (Some(text), _) => text.to_owned(),
            (None, Some(reference)) => self.source.content(&child(&["accounts", self.label], keys), &reference)?,
            (None, None) => return Err(self.error(keys, r#"expected JSON in a string, or { file = "PATH" }"#)),
        };

        match serde_json::from_str::<serde_json::Value>(&text) {
            Ok(policy) if policy["Statement"].is_object() || policy["Statement"][0].is_object() => {
                Ok(text.trim().to_owned())
            }
            Ok(_) => Err(self.error(keys, "the policy has no Statement")),
            Err(error) => Err(self.error(keys, format!("the policy is not valid JSON: {error} of the policy"))),
        }
    }

    /// Parses a number such as 1000 or "500GiB". Returns `None` for the word `unset`.
    pub fn amount(&self, keys: &[&str], value: &Value, unset: &str) -> Result<Option<u64>, CliError> {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if text == unset {
            return Ok(None);
        }
        amount::parse(&text).map(Some).map_err(|reason| self.error(keys, format!("{reason}, or \"{unset}\"")))
    }

    /// Returns `quota` with those of the file's values that `should_set` selects.
    fn quota(&self, mut quota: Quota, mut should_set: impl ShouldSet) -> Result<Quota, CliError> {
        for (name, value) in self.table.quota.iter() {
            let keys = ["quota", name.as_str()];
            let field = match name.as_str() {
                "bytes" => &mut quota.bytes,
                "objects" => &mut quota.objects,
                "buckets" => &mut quota.buckets,
                _ => return Err(self.error(&keys, "no such quota; expected bytes, objects or buckets")),
            };
            let amount = self.amount(&keys, value, "none")?;
            if should_set(&keys.join("."), amount, *field) {
                *field = amount;
            }
            quota.validate().map_err(|reason| self.error(&keys, reason))?;
        }
        Ok(quota)
    }

    /// Like [`Self::quota`].
    fn limits(&self, mut limits: AccountLimits, mut should_set: impl ShouldSet) -> Result<AccountLimits, CliError> {
        for (name, value) in self.table.limits.iter() {
            let keys = ["limits", name.as_str()];
            let Some(limit) = LimitKind::ALL.into_iter().find(|limit| limit.name() == name.as_str()) else {
                let names = LimitKind::ALL.map(LimitKind::name).join(", ");
                return Err(self.error(&keys, format!("no such limit; expected one of {names}")));
            };
            let amount = self.amount(&keys, value, "default")?;
            if should_set(&keys.join("."), amount, limits.get(limit)) {
                limits.set(limit, amount);
            }
            limits.validate().map_err(|error| self.error(&keys, error))?;
        }
        Ok(limits)
    }

    pub fn check_regions(&self, current: Option<&Account>, cells: &[Cell]) -> Result<(), CliError> {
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

    /// Returns the request that creates the account.
    pub fn creation(&self, existing: &[Account]) -> Result<CreateAccount, CliError> {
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
        Ok(CreateAccount {
            name: self.name().to_owned(),
            email: self.table.email.clone(),
            limits: self.limits(AccountLimits::default(), set_all)?,
            quota: self.quota(Quota::default(), set_all)?,
            reserve: Reservation::default(),
            unlimited: resources.into_iter().filter(|(name, _)| is_unlimited(name)).map(|(_, kind)| kind).collect(),
            regions: home_regions,
            anti_affinity_group: self.table.apart.clone(),
            key: keys::first_root_key(self)?,
        })
    }

    /// Returns a merge in which all items of the table have been declared.
    pub fn declare_all(&self, id: AccountId) -> Result<Merge, CliError> {
        let mut planner = Planner::new(self, AccountKey::Existing(id), Merge::default());
        plan_settings(&mut planner, None, &CurrentAccount::default())?;
        plan_resources(&mut planner, &CurrentAccount::default())?;
        Ok(planner.merge)
    }
}

/// Plans the quota, the limits, the regions and the standbys. `existing` is `None` for a new account.
pub fn plan_settings(
    planner: &mut Planner<'_>,
    existing: Option<&Account>,
    current: &CurrentAccount,
) -> Result<(), CliError> {
    let account = planner.account;
    if let Some(existing) = existing.filter(|existing| existing.display_name != account.name()) {
        let name = &existing.display_name;
        planner.fail(&["email"], format!("this address belongs to the account {name:?}, which cannot be renamed"));
    }
    if existing
        .is_some_and(|existing| account.table.apart.is_some() && account.table.apart != existing.anti_affinity_group)
    {
        planner.fail(&["apart"], "the group of an existing account cannot be changed");
    }

    // A new account is created with its amounts, so they are only recorded.
    let presence = if existing.is_some() { Presence::Existing } else { Presence::Missing };
    let old_quota = existing.map(|existing| existing.quota).unwrap_or_default();
    let quota =
        account.quota(old_quota, |name: &str, new, old| planner.should_set(presence, name, name, &new, &old))?;
    if quota != old_quota {
        let description = format!("set the quota to {} (was {})", quota_text(&quota), quota_text(&old_quota));
        planner.add(&["quota"], &description, AccountChange::Quota(quota));
    }

    let old_limits = existing.map(|existing| existing.limits).unwrap_or_default();
    let limits =
        account.limits(old_limits, |name: &str, new, old| planner.should_set(presence, name, name, &new, &old))?;
    if limits != old_limits {
        planner.add(&["limits"], &describe_limits(limits, old_limits), AccountChange::Limits(Box::new(limits)));
    }

    plan_regions(planner, existing, current);
    Ok(())
}

fn describe_limits(new: AccountLimits, old: AccountLimits) -> String {
    let format_limit = |value: Option<u64>| value.map_or_else(|| "default".to_owned(), |value| value.to_string());
    let changed_limits = LimitKind::ALL.into_iter().filter(|limit| new.get(*limit) != old.get(*limit));
    let describe =
        |limit| format!("{limit} to {} (was {})", format_limit(new.get(limit)), format_limit(old.get(limit)));
    format!("set {}", Vec::from_iter(changed_limits.map(describe)).join(", "))
}

fn plan_regions(planner: &mut Planner<'_>, existing: Option<&Account>, current: &CurrentAccount) {
    let table = planner.account.table;
    let standbys = table.standbys.as_deref().unwrap_or_default();
    if let Some(regions) = &table.regions {
        // A new account is created without the regions of its standbys.
        let mut old_regions = regions.clone();
        old_regions.retain(|region| !standbys.contains(region));
        let old_regions = existing.map_or(&old_regions, |existing| &existing.regions);

        let declared = BTreeSet::from_iter(regions);
        let subject = "the list of regions";
        if planner.should_set(Presence::Existing, "regions", subject, &declared, &BTreeSet::from_iter(old_regions)) {
            if let Some(region) = regions.iter().find(|region| current.withdrawn_regions.contains(region)) {
                let command = format!("bulkhead account regions {} {} {region}", table.email, old_regions.join(" "));
                let advice = format!("remove it from the file, or allow it again with `{command}`");
                return planner
                    .fail(&["regions"], format!("region {region} was withdrawn from this account; {advice}"));
            }

            let earlier = existing.map(|_| format!(" (was {})", old_regions.join(", "))).unwrap_or_default();
            let description = format!("allow the regions {}{earlier}", regions.join(", "));
            planner.add(&["regions"], &description, AccountChange::Regions(regions.clone()));
        }
    }

    for region in standbys {
        let exists = current.regions_with_copy.contains(region);
        if planner.declare(&format!("standbys/{region}"), &format!("the standby in {region}"), exists) == Presence::New
        {
            let description = format!("add a standby in {region}, which is copied in the background");
            planner.add(&["standbys"], &description, AccountChange::AddStandby(region.clone()));
        }
    }
}

/// Plans users, keys and buckets, and takes away the access that the declaration no longer grants.
pub fn plan_resources(planner: &mut Planner<'_>, current: &CurrentAccount) -> Result<(), CliError> {
    // Users come first, because keys and policies refer to them.
    let presences = users::plan(planner, current);
    keys::plan(planner, current, &presences)?;
    withdrawals::plan(planner, current);
    users::plan_policies(planner, current, &presences)?;
    buckets::plan(planner, current)?;

    let grant_prefixes = [KEY_PREFIX, USER_PREFIX, users::POLICY_PREFIX, buckets::POLICY_PREFIX];
    let mut grants = grant_prefixes.into_iter().flat_map(|prefix| planner.merge.latest_items(prefix));
    if planner.merge.is_known() && grants.any(|item| !planner.merge.is_declared(&item)) {
        planner
            .add_difference("it has keys, users or statements from another file, which `bulkhead apply` has applied");
    }

    // Whatever else was omitted stays as it is, and counts as new if it is declared again.
    for (item, _) in planner.merge.omitted("").into_iter().filter(|(item, _)| !item.starts_with(MARK_PREFIX)) {
        planner.merge.settle(&item, None);
    }
    Ok(())
}

/// Whether the users, keys and buckets of the declaration differ from its record. Needs no access to the account.
pub fn have_resources_changed(planner: &Planner<'_>) -> Result<bool, CliError> {
    let mut trial = Planner::new(planner.account, planner.key.clone(), planner.merge.clone());
    trial.merge.take_settled();
    plan_resources(&mut trial, &CurrentAccount::default())?;
    let changes = trial.finish().changes;
    Ok(changes.iter().flat_map(|change| change.updates.keys()).any(|item| !item.starts_with(MARK_PREFIX)))
}
