//! `bulkhead export`: prints the fleet file for which `apply` changes nothing. It contains no secrets.

use super::{
    accounts::DeclaredAccount,
    current_account::fetch_settings,
    export_hosts::{self, LOCAL_DIR},
    host_files::CurrentHosts,
    keys,
    schema::{self, Backups, Bucket, FleetFile, Reference, User},
    source::Source,
    tables::format_document,
    users::RESTRICTIONS_POLICY_NAME,
};
use crate::{
    CliError, Connection, GlobalOptions, Output,
    endpoints::{
        accounts::{self, ResourceSelection},
        backups, settings, standbys,
    },
};
use bulkhead_api::{Account, BackupOverview, BackupScope, Standby, StandbyState};
use bulkhead_model::{
    AccountId, LimitKind,
    api::{control_plane::AccountState, declarations::Merge},
    settings::Value as Scalar,
};
use clap::Args;
use std::{collections::BTreeMap, path::Path};
use toml::{Table, Value};

#[derive(Debug, Args)]
pub struct Export {}

impl Export {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        let api = &options.connect()?;
        let mut text = "# The fleet file for `bulkhead apply`.\n".to_owned();
        let mut file = FleetFile::default();

        let hosts = CurrentHosts::fetch(api, options).await?;
        if let Some(hosts) = &hosts {
            let mut local_overrides = Table::new();
            if hosts.host_dir.is_some() {
                local_overrides = export_hosts::local_overrides(hosts, Path::new(LOCAL_DIR))?;
            }
            if !local_overrides.is_empty() {
                text.push_str(&format!("# Includes {LOCAL_DIR}. Remove any values that apply only to this host.\n"));
            }
            file = export_hosts::export(hosts, local_overrides);
        }

        for setting in api.call(settings::LIST).await? {
            let Some(configured) = setting.values.fleet else { continue };
            let value = match configured.value {
                Scalar::Switch(is_on) => Value::Boolean(is_on),
                Scalar::Number(number) => to_integer(number),
                Scalar::Choice(choice) => Value::String(choice),
            };
            file.settings.insert(setting.name, value);
        }

        let mut all_accounts = api.list_accounts().await?;
        all_accounts.retain(|account| matches!(account.state, AccountState::Active | AccountState::Suspended));
        let overview = api.call(backups::OVERVIEW).await?;
        file.backups = export_backups(overview, &all_accounts, hosts.as_ref());

        let mut name_counts = BTreeMap::<&str, usize>::new();
        for account in &all_accounts {
            *name_counts.entry(account.display_name.as_str()).or_default() += 1;
        }

        let all_standbys = api.call(standbys::LIST).await?;
        let mut is_incomplete = false;
        for account in &all_accounts {
            let has_unique_name = name_counts.get(account.display_name.as_str()) == Some(&1);
            let label = if has_unique_name { account.display_name.clone() } else { account.account_id.to_string() };
            let mut table = export_account(account, &label, &all_standbys);
            // `apply` would take the missing keys and policies of an incomplete table for withdrawn ones.
            if account.state == AccountState::Suspended {
                text.push_str(&format!("# Account {label} is left out, because it is suspended.\n"));
                continue;
            }
            if let Err(error) = add_resources(api, account, &mut table).await {
                eprintln!("Cannot read the buckets and users of account {label}: {error}");
                text.push_str(&format!("# Account {label} is left out, because it could not be read.\n"));
                is_incomplete = true;
                continue;
            }

            table.exported = Some(Vec::from_iter(declare_all(account, &table)?.fingerprints()).join(" "));
            file.accounts.insert(label, table);
        }

        let document = Table::try_from(&file).expect("plain data with string keys");
        text.push_str(&format_document(&document, ""));
        Ok(Output::new(text, &document).with_exit_status(is_incomplete.into()))
    }
}

/// Returns a merge in which the present state of the account has been declared.
pub async fn current_items(api: &Connection, account: &Account) -> Result<Merge, CliError> {
    let mut table = export_account(account, &account.display_name, &[]);
    add_resources(api, account, &mut table).await?;
    declare_all(account, &table)
}

fn declare_all(account: &Account, table: &schema::Account) -> Result<Merge, CliError> {
    let source = Source::named("the export");
    DeclaredAccount { source: &source, label: &account.display_name, table }.declare_all(account.account_id)
}

fn to_integer(number: u64) -> Value {
    i64::try_from(number).map_or_else(|_| Value::String(number.to_string()), Value::Integer)
}

/// Formats a size with the largest unit that keeps it exact.
fn to_size(bytes: u64) -> Value {
    let units = [("TiB", 40_u32), ("GiB", 30), ("MiB", 20)];
    match units.into_iter().find(|(_, shift)| bytes > 0 && bytes.trailing_zeros() >= *shift) {
        Some((unit, shift)) => Value::String(format!("{}{unit}", bytes >> shift)),
        None => to_integer(bytes),
    }
}

fn export_backups(overview: BackupOverview, all_accounts: &[Account], hosts: Option<&CurrentHosts>) -> Option<Backups> {
    let is_backed_up = |id: AccountId| overview.accounts.iter().any(|backup| backup.account_id == id);
    let backed_up_accounts = all_accounts.iter().filter(|account| is_backed_up(account.account_id));
    let emails: Vec<String> = backed_up_accounts.map(|account| account.email.clone()).collect();

    // On hosts, a file that is not stored yet is exported only if this host has it, so that `apply` can store it.
    let to_reference = |path: String| match hosts {
        None => Some(Reference::File(path)),
        Some(hosts) => match hosts.stored_name(&path) {
            Some(name) => Some(Reference::Stored(name)),
            None => (hosts.host_dir.is_some() && Path::new(&path).is_file()).then_some(Reference::File(path)),
        },
    };

    let target = overview.target?;
    Some(Backups {
        target: target.location,
        key: to_reference(target.key_file),
        credentials: target.credentials_file.and_then(to_reference),
        ca: target.ca_file.and_then(to_reference),
        signing_region: Some(target.signing_region),
        compliance: Some(target.use_compliance_mode),
        region: target.region,
        every_hours: Some(target.interval_hours),
        full_days: Some(target.full_interval_days),
        keep_days: Some(target.keep_days),
        drill_days: Some(target.drill_interval_days),
        drill_cell: target.drill_cell,
        accounts: (!overview.scopes.contains(&BackupScope::All)).then_some(emails),
    })
}

fn export_account(account: &Account, label: &str, all_standbys: &[Standby]) -> schema::Account {
    let mut quota = Table::new();
    quota.insert("bytes".into(), account.quota.bytes.map_or_else(|| "none".into(), to_size));
    quota.insert("objects".into(), account.quota.objects.map_or_else(|| "none".into(), to_integer));
    if let Some(buckets) = account.quota.buckets {
        quota.insert("buckets".into(), to_integer(buckets));
    }

    let mut limits = Table::new();
    for limit in LimitKind::ALL {
        if let Some(value) = account.limits.get(limit) {
            let is_size = matches!(limit, LimitKind::BytesIn | LimitKind::BytesOut);
            limits.insert(limit.name().into(), if is_size { to_size(value) } else { to_integer(value) });
        }
    }

    let standby_regions: Vec<String> = all_standbys
        .iter()
        .filter(|standby| standby.account_id == account.account_id && standby.state != StandbyState::Deleting)
        .map(|standby| standby.region.clone())
        .filter(|region| account.regions.contains(region))
        .collect();

    schema::Account {
        email: account.email.clone(),
        name: Some(account.display_name.clone()).filter(|name| name != label),
        apart: account.anti_affinity_group.clone(),
        regions: Some(account.regions.clone()).filter(|regions| !regions.is_empty()),
        standbys: Some(standby_regions).filter(|regions| !regions.is_empty()),
        exported: None,
        quota,
        limits,
        buckets: BTreeMap::new(),
        users: BTreeMap::new(),
        keys: BTreeMap::new(),
    }
}

async fn add_resources(api: &Connection, account: &Account, table: &mut schema::Account) -> Result<(), CliError> {
    let id = account.account_id;
    let users = api.call(accounts::LIST_USERS.with_ids(&id)).await?;
    let mut bucket_names = Vec::new();
    if account.bucket_count > 0 {
        let listing = api.call_with_body(accounts::READ_RESOURCES.with_ids(&id), &ResourceSelection::default()).await?;
        bucket_names = listing.bucket_names;
    }

    let user_names: Vec<String> = users.iter().map(|user| user.name.clone()).collect();
    let mut current = fetch_settings(api, id, bucket_names, user_names).await?;
    let custom_keys = api.call(accounts::LIST_CUSTOM_KEYS.with_ids(&id)).await?;
    table.keys = keys::export(&custom_keys, None);
    for user in users {
        let user_keys = keys::export(&custom_keys, Some(&user.name));
        let mut policies = current.user_policies.remove(&user.name).unwrap_or_default();
        policies.retain(|name, _| !name.eq_ignore_ascii_case(RESTRICTIONS_POLICY_NAME));
        let policies: Table = policies.into_iter().map(|(name, policy)| (name, Value::String(policy))).collect();
        table.users.insert(user.name, User { key: user.keys.is_empty().then_some(false), policies, keys: user_keys });
    }

    for (name, settings) in current.buckets {
        let mut quota = Table::new();
        quota.extend(settings.quota.bytes.map(|bytes| ("bytes".to_owned(), to_size(bytes))));
        quota.extend(settings.quota.objects.map(|objects| ("objects".to_owned(), to_integer(objects))));

        let bucket = Bucket {
            versioning: settings.versioning.then_some(true),
            object_lock: settings.object_lock.then_some(true),
            retention: settings.retention,
            policy: settings.policy.map(Value::String),
            quota,
        };
        table.buckets.insert(name, bucket);
    }

    Ok(())
}
