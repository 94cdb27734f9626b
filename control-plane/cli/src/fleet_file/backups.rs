//! Plans the backup target and the accounts that are backed up. The key of a target is never replaced.

use super::{
    backup_target::is_unusable,
    host_files::HostFiles,
    plan::{AccountChange, AccountKey, Action, Change, Plan},
    planner::EXISTS,
    schema::{Backups, FleetFile, Reference},
    source::{self, Source},
    tables::flatten,
};
use crate::CliError;
use bulkhead_api::{Account, BackupOverview, BackupScope, BackupTarget, Cell};
use bulkhead_hosting::{host_config::Recipients, process::path_to_string};
use bulkhead_model::api::{
    control_plane::AccountState,
    declarations::{Decision, Merge},
};
use bulkhead_service::env::Rng;
use bulkhead_service::secret_file::SecretFile;
use sha2::{Digest as _, Sha256};
use std::path::Path;
use toml::Table;

/// The name of the backup key among the hosts' files.
const KEY_FILE_NAME: &str = "backup.key";
const KEY: [&str; 2] = ["backups", "key"];
const INTERVAL_HOURS_MAX: u32 = 7 * 24;
const DAYS_MAX: u32 = 3_650;

/// Returns the target that the fleet should have. `files` is `None` if the fleet does not run on hosts, in which case
/// the target refers to the files where they are.
pub fn desired_target(
    source: &Source,
    backups: &Backups,
    current: Option<&BackupTarget>,
    mut files: Option<&mut HostFiles<'_>>,
) -> Result<BackupTarget, CliError> {
    check_options(source, backups)?;

    let mut target = current.cloned().unwrap_or_else(|| BackupTarget::new(String::new(), String::new()));
    let is_bucket = backups.target.contains("://");
    if is_bucket {
        target.location.clone_from(&backups.target);
    } else if target.location != backups.target {
        target.location = path_to_string(&source.absolute_path(&["backups", "target"], &backups.target)?);
        target.credentials_file = None;
        target.ca_file = None;
        target.use_compliance_mode = false;
    }

    // The region decides whose data may go to the target, so another target does not inherit it.
    if let Some(region) = &target.region
        && backups.region.is_none()
        && current.is_some_and(|current| current.location != target.location)
    {
        let reason = format!("the previous target is in region {region}; set `region` to that of the new target");
        return Err(source.error(&["backups", "target"], reason));
    }

    for (name, reference, path) in
        [("credentials", &backups.credentials, &mut target.credentials_file), ("ca", &backups.ca, &mut target.ca_file)]
    {
        let Some(reference) = reference else { continue };
        let keys = ["backups", name];
        *path = Some(match &mut files {
            Some(files) => files.add(&keys, reference, &format!("backup.{name}"))?,
            None => local_path(source, &keys, reference, path.as_deref())?,
        });
    }
    if is_bucket && target.credentials_file.is_none() {
        return Err(source.error(&["backups"], "a bucket requires credentials"));
    }

    let current_key_file = current.map(|current| current.key_file.as_str());
    target.key_file = match files {
        Some(files) => key_file_on_hosts(backups.key.as_ref(), current_key_file, files)?,
        None => local_key_file(source, backups.key.as_ref(), current_key_file)?,
    };

    Ok(BackupTarget {
        signing_region: backups.signing_region.clone().unwrap_or(target.signing_region),
        region: backups.region.clone().or(target.region),
        use_compliance_mode: backups.compliance.unwrap_or(target.use_compliance_mode),
        interval_hours: backups.every_hours.unwrap_or(target.interval_hours),
        full_interval_days: backups.full_days.unwrap_or(target.full_interval_days),
        keep_days: backups.keep_days.unwrap_or(target.keep_days),
        drill_interval_days: backups.drill_days.unwrap_or(target.drill_interval_days),
        drill_cell: backups.drill_cell.clone().or(target.drill_cell),
        ..target
    })
}

fn check_options(source: &Source, backups: &Backups) -> Result<(), CliError> {
    for (name, value, min, max) in [
        ("every_hours", backups.every_hours, 1, INTERVAL_HOURS_MAX),
        ("full_days", backups.full_days, 0, DAYS_MAX),
        ("keep_days", backups.keep_days, 0, DAYS_MAX),
        ("drill_days", backups.drill_days, 0, DAYS_MAX),
    ] {
        if value.is_some_and(|value| !(min..=max).contains(&value)) {
            return Err(source.error(&["backups", name], format!("expected a number from {min} to {max}")));
        }
    }

    let url_prefixes = ["https://", "http://localhost", "http://127.", "http://[::1]"];
    if url_prefixes.iter().any(|prefix| backups.target.starts_with(*prefix)) {
        return Ok(());
    }

    if backups.target.trim().is_empty() || backups.target.contains("://") {
        return Err(source.error(&["backups", "target"], "expected a directory, or https://HOST/BUCKET/PREFIX"));
    }
    if backups.credentials.is_some() || backups.ca.is_some() || backups.compliance == Some(true) {
        return Err(source.error(&["backups", "target"], "a directory takes no credentials, ca or compliance"));
    }
    Ok(())
}

fn local_path(
    source: &Source,
    keys: &[&str],
    reference: &Reference,
    current: Option<&str>,
) -> Result<String, CliError> {
    let Reference::File(path) = reference else {
        return Err(
            source.error(keys, "this fleet does not run on hosts, so it needs a `file` on each of its machines")
        );
    };

    let path = path_to_string(&source.absolute_path(keys, path)?);
    if current != Some(path.as_str()) {
        source.content(keys, reference)?;
    }
    Ok(path)
}

fn local_key_file(source: &Source, reference: Option<&Reference>, current: Option<&str>) -> Result<String, CliError> {
    let Some(reference) = reference else {
        let reason = "this fleet does not run on hosts, so it needs a key file; create one with `openssl rand -hex 32`";
        return current.map(str::to_owned).ok_or_else(|| source.error(&KEY, reason));
    };

    let path = local_path(source, &KEY, reference, current)?;
    if current != Some(path.as_str()) {
        let key = read_key(source, reference)?;
        current.map(|current| check_same_key(source, &key, current)).transpose()?;
    }
    Ok(path)
}

fn key_file_on_hosts(
    reference: Option<&Reference>,
    current: Option<&str>,
    files: &mut HostFiles<'_>,
) -> Result<String, CliError> {
    let source = files.source;
    let hosts = files.current;
    let stored_path = hosts.path_of(KEY_FILE_NAME);
    let stored_digest = hosts.summary.file_digests.get(KEY_FILE_NAME);
    let key = match (reference, current) {
        (None, Some(current)) => return Ok(current.to_owned()),
        (None, None) if stored_digest.is_some() => return Ok(stored_path),
        // A directory that was recovered from an old snapshot may have lost a key that this host still has.
        (None, None) => files.content_at(&stored_path).unwrap_or_else(generate_key),
        (Some(stored @ Reference::Stored(_)), _) => {
            let path = files.add(&KEY, stored, "backup")?;
            let is_in_use = current.is_none_or(|current| current == path);
            return if is_in_use { Ok(path) } else { Err(different_key_error(source)) };
        }
        (Some(reference), _) => read_key(source, reference)?,
    };

    let digests = [key.clone(), format!("{key}\n")].map(|content| hex::encode(Sha256::digest(content)));
    // After a rotation, the fleet file may still name an earlier key.
    let holds_key = |name: &str| {
        let earlier_digests = hosts.summary.earlier_key_digests.get(name).into_iter().flatten();
        hosts.summary.file_digests.get(name).into_iter().chain(earlier_digests).any(|digest| digests.contains(digest))
    };
    if let Some(current) = current {
        match hosts.stored_name(current) {
            Some(name) if holds_key(&name) => return Ok(current.to_owned()),
            Some(_) => return Err(different_key_error(source)),
            None => check_same_key(source, &key, current)?,
        }
    }

    if holds_key(KEY_FILE_NAME) {
        return Ok(stored_path);
    }

    // A stored key that the target does not use is kept, because older backups may need it.
    let suffix = if stored_digest.is_some() { format!("-{}", &digests[0][..12]) } else { String::new() };
    Ok(files.insert(&format!("{KEY_FILE_NAME}{suffix}"), key, Recipients::ControlPlane))
}

fn generate_key() -> String {
    let mut key = [0_u8; 32];
    Rng::from_os().fill(&mut key);
    hex::encode(key)
}

fn read_key(source: &Source, reference: &Reference) -> Result<String, CliError> {
    let keys = SecretFile::parse(&source.content(&KEY, reference)?.to_ascii_lowercase());
    let keys = keys.ok().filter(|keys| keys.keys().is_ok()).map(|keys| keys.to_text());
    keys.ok_or_else(|| source.error(&KEY, "expected 64 hex digits; create a key with `openssl rand -hex 32`"))
}

fn check_same_key(source: &Source, key: &str, current_file: &str) -> Result<(), CliError> {
    let current_key = source::read_text(Path::new(current_file)).map_err(|error| {
        let reason = format!("cannot compare it with the current key in {current_file}: {error}");
        source.error(&KEY, format!("{reason}; run this command on a machine that has that file"))
    })?;
    let current_keys = SecretFile::parse(&current_key.to_ascii_lowercase()).unwrap_or_default();
    if current_keys.to_text().ends_with(key) { Ok(()) } else { Err(different_key_error(source)) }
}

fn different_key_error(source: &Source) -> CliError {
    source.error(&KEY, "the fleet has a different backup key, which its backups need; remove this line to keep it")
}

/// Adds the change of the target, if there is one.
pub fn plan_target(
    source: &Source,
    target: BackupTarget,
    overview: &BackupOverview,
    cells: &[Cell],
    should_check_again: bool,
    plan: &mut Plan,
) -> Result<(), CliError> {
    let current = overview.target.as_ref();
    let position = source.position(&["backups", "target"]);
    if current == Some(&target) {
        if should_check_again && overview.warnings.iter().any(|warning| is_unusable(warning)) {
            // Setting the target checks it again.
            plan.add(position, None, Action::SetBackupTarget { target: Box::new(target), previous: None });
        } else {
            plan.warnings.extend(overview.warnings.iter().cloned());
        }
        return Ok(());
    }

    if let Some(drill_cell) = target.drill_cell.as_ref().filter(|name| cells.iter().all(|cell| cell.cell != **name)) {
        let reason = format!("there is no cell {drill_cell}; see `bulkhead fleet`");
        return Err(source.error(&["backups", "drill_cell"], reason));
    }

    let to_values = |target: &BackupTarget| flatten(&Table::try_from(target).expect("plain data with string keys"));
    let old_values = current.map(to_values).unwrap_or_default();
    let mut description = format!("backups: set the target to {}", target.location);
    for (name, value) in to_values(&target) {
        if current.is_some() && name != "to" && old_values.get(&name) != Some(&value) {
            description.push_str(&format!(", {name} = {value}"));
        }
    }

    let previous = current.cloned().map(Box::new);
    plan.add(position, [description], Action::SetBackupTarget { target: Box::new(target), previous });
    Ok(())
}

/// Adds the changes that start backups, after those that create accounts. Backups are never stopped.
pub fn plan_accounts(
    source: &Source,
    file: &FleetFile,
    overview: &BackupOverview,
    existing: &[Account],
    merge: &mut Merge,
    plan: &mut Plan,
) {
    let Some(backups) = &file.backups else { return };
    let keys = ["backups", "accounts"];
    let is_backing_up_all = overview.scopes.contains(&BackupScope::All);
    let mut scopes = Vec::new();
    if backups.accounts.is_none() {
        scopes.push(("all accounts".to_owned(), is_backing_up_all, Action::BackUpAllAccounts));
    }

    for name in backups.accounts.iter().flatten() {
        let email = file.accounts.get(name).map_or(name, |account| &account.email);
        let is_created = |change: &Change| matches!(&change.action, Action::CreateAccount(new) if new.email == *email);
        let (key, is_backed_up) = match existing.iter().find(|account| account.email.eq_ignore_ascii_case(email)) {
            Some(account) if !matches!(account.state, AccountState::Active | AccountState::Suspended) => continue,
            Some(&Account { account_id: id, .. }) => {
                (AccountKey::Existing(id), overview.accounts.iter().any(|backup| backup.account_id == id))
            }
            None if plan.changes.iter().any(is_created) => (AccountKey::New(email.clone()), false),
            None if file.accounts.values().any(|account| account.email == *email) => continue,
            None => {
                let reason = format!("{name:?} is neither an account in this file nor an account's email address");
                plan.errors.push(source.error(&keys, reason));
                continue;
            }
        };

        let action = Action::ChangeAccount(key, AccountChange::StartBackups);
        scopes.push((format!("account {name}"), is_backing_up_all || is_backed_up, action));
    }

    for (subject, is_backed_up, action) in scopes {
        match merge.decide(&format!("backups/{subject}"), EXISTS, is_backed_up) {
            Decision::Matches => {}
            Decision::Keep => plan.differences.push(format!("backups: the backups of {subject} are stopped")),
            Decision::Apply => {
                plan.add(source.position(&keys), [format!("backups: back up {subject}")], action);
                plan.record_with_last(merge);
            }
        }
    }
}
