//! Applies the release's fleet file, and copies generated access keys and the recovery file into Secrets.
//!
//! A key is shown only once. It is therefore saved on the pod's volume first, and stays there until the Secret has it.

use super::{
    Pod,
    state::{RECOVERY_FILE_KEY, ReleaseState},
};
use crate::{
    CliError,
    fleet_file::{
        self,
        unattended::{self, Pass},
    },
    recovery_file,
};
use bulkhead_hosting::{
    error::io_error_at,
    files::{create_private_dir, write_atomically},
    host_dir,
};
use bulkhead_model::{AccessKeyId, AccountId};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

const PENDING_KEYS_DIR: &str = "pending-keys";
const ID_SUFFIX: &str = ".access-key-id";
const SECRET_SUFFIX: &str = ".secret-access-key";

/// A generated key that is not in the Secret yet.
#[derive(Serialize, Deserialize)]
struct PendingKey {
    account: AccountId,
    /// The user, or the id of a declared key. `None` for the first key of an account.
    label: Option<String>,
    id: String,
    secret: String,
}

/// Applies the fleet file if it or a mounted Secret has changed since `applied_digest` was set. Returns whether it did.
pub async fn apply_fleet_file(pod: &Pod, applied_digest: &mut Option<Vec<u8>>) -> Result<bool, CliError> {
    let mut hasher = Sha256::new();
    hash_files(&pod.files_dir, &mut hasher)?;
    let digest = hasher.finalize().to_vec();
    if applied_digest.as_ref() == Some(&digest) {
        return Ok(false);
    }

    // A failure may leave a part of this file in effect, so the previous one counts as applied no longer.
    applied_digest.take();
    ReleaseState::read(pod).await?.set_applied_file(pod, None).await?;
    let file = pod.files_dir.join("values/fleet.toml");
    let file_hash = hex::encode(Sha256::digest(fs::read(&file).map_err(io_error_at(&file))?));
    let key_names = match fleet_file::generated_key_names(&file).and_then(|names| unique_entry_names(&names)) {
        Ok(names) => names,
        Err(error) => return unattended::report_file_error(&pod.options, &file, &error).await.and(Err(error)),
    };

    let pending_dir = pod.host_dir.file_path(PENDING_KEYS_DIR);
    create_private_dir(&pending_dir)?;
    let save_keys = |report: &fleet_file::Report| {
        for key in generated_keys(report) {
            let name = hex::encode(Sha256::digest(&key.id));
            host_dir::write_json(&pending_dir.join(name).with_extension("json"), &key)?;
        }
        Ok(())
    };

    let keys_guard = pod.keys_lock.lock().await;
    let report = unattended::apply_file(&pod.options, &file, Pass::Apply, save_keys).await;
    drop(keys_guard);
    report.changes.iter().for_each(|change| eprintln!("  {change}"));
    if let Some(error) = report.error {
        return Err(CliError::Failed(error));
    }

    eprintln!("Applied the fleet file.");
    report.differences.iter().chain(&report.warnings).for_each(|warning| eprintln!("Warning: {warning}"));
    publish_pending_keys(pod).await?;
    warn_about_missing_keys(pod, &key_names).await?;
    ReleaseState::read(pod).await?.set_applied_file(pod, Some(file_hash)).await?;
    *applied_digest = Some(digest);
    Ok(true)
}

/// Updates the differences from the fleet file in the health report.
pub async fn check_fleet_file(pod: &Pod) -> Result<String, CliError> {
    let file = pod.files_dir.join("values/fleet.toml");
    let report = unattended::apply_file(&pod.options, &file, Pass::Check, |_| Ok(())).await;
    report.error.map_or(Ok(String::new()), |error| Err(CliError::Failed(error)))
}

/// Replaces the characters that Kubernetes does not allow in the entries of a Secret.
fn entry_name(key_name: &str) -> String {
    key_name.replace(|character: char| !character.is_ascii_alphanumeric() && !"._-".contains(character), "-")
}

/// Fails if two keys would get the same entry, because one tenant could then receive the key of another.
fn unique_entry_names(key_names: &[String]) -> Result<Vec<String>, CliError> {
    let mut entry_names = BTreeSet::new();
    for name in key_names {
        if !entry_names.insert(entry_name(name)) {
            return Err(CliError::Failed(format!(
                "two generated keys would both be saved as {}; rename an account or a user, or choose a key's secret",
                entry_name(name)
            )));
        }
    }
    Ok(entry_names.into_iter().collect())
}

/// A key is missing if its owner existed before it was declared, or if the response with its secret was lost.
async fn warn_about_missing_keys(pod: &Pod, entry_names: &[String]) -> Result<(), CliError> {
    let secret_name = format!("{}-keys", pod.release);
    let entries = pod.kubernetes.get_secret(&secret_name).await?.entries;
    for name in entry_names.iter().filter(|name| !entries.contains_key(&format!("{name}{SECRET_SUFFIX}"))) {
        eprintln!("Warning: Secret {secret_name} has no key {name}. If you need one, declare a key with a new id.");
    }
    Ok(())
}

fn generated_keys(report: &fleet_file::Report) -> Vec<PendingKey> {
    let mut keys = Vec::new();
    let mut add = |account, label, id: &AccessKeyId, secret: &str| {
        keys.push(PendingKey { account, label, id: id.to_string(), secret: secret.into() });
    };

    for account in report.accounts.iter().filter(|account| !account.secret_access_key.is_empty()) {
        add(account.account_id, None, &account.access_key_id, &account.secret_access_key);
    }
    for new in &report.user_keys {
        add(new.account_id, Some(new.key.user.clone()), &new.key.access_key_id, &new.key.secret_access_key);
    }
    for saved in &report.custom_keys {
        if let Some(secret) = &saved.secret_access_key {
            let id = &saved.key.access_key_id;
            add(saved.key.account_id, Some(id.to_string()), id, &secret.0);
        }
    }
    keys
}

/// Hashes the files of a mounted volume, without the directories in which the kubelet keeps their versions.
fn hash_files(dir: &Path, hasher: &mut Sha256) -> Result<(), CliError> {
    for path in host_dir::sorted_dir_entries(dir)? {
        if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"..")) {
            continue;
        }

        hasher.update(path.as_os_str().as_encoded_bytes());
        match path.is_dir() {
            true => hash_files(&path, hasher)?,
            false => hasher.update(Sha256::digest(fs::read(&path).map_err(io_error_at(&path))?)),
        }
    }
    Ok(())
}

/// Moves this pod's pending keys into the Secret `RELEASE-keys`.
pub async fn publish_pending_keys(pod: &Pod) -> Result<(), CliError> {
    let _keys_guard = pod.keys_lock.lock().await;
    let files = host_dir::sorted_dir_entries(&pod.host_dir.file_path(PENDING_KEYS_DIR))?;
    for file in files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "json")) {
        let Some(key) = host_dir::read_json::<PendingKey>(file)? else { continue };
        let accounts = pod.options.connect()?.list_accounts().await?;
        let account = accounts.into_iter().find(|account| account.account_id == key.account);
        let account_name = account.map_or_else(|| key.account.to_string(), |account| account.display_name);
        let name = [Some(account_name), key.label].into_iter().flatten().collect::<Vec<_>>().join(".");

        publish(pod, &name, &key.id, &key.secret).await?;
        fs::remove_file(file).map_err(io_error_at(file))?;
        eprintln!("Saved key {} in Secret {}-keys.", entry_name(&name), pod.release);
    }
    Ok(())
}

/// Copies the root credentials that a standalone server has generated, if it has.
pub async fn publish_root_key(pod: &Pod) -> Result<(), CliError> {
    let text = host_dir::read_text(&pod.host_dir.file_path("root.env"))?.unwrap_or_default();
    let variable = |name: &str| text.lines().find_map(|line| line.strip_prefix(&format!("export {name}=")));
    match variable("BULKHEAD_ROOT_USER").zip(variable("BULKHEAD_ROOT_PASSWORD")) {
        Some((id, secret)) => publish(pod, "root", id, secret).await,
        None => Ok(()),
    }
}

async fn publish(pod: &Pod, name: &str, id: &str, secret: &str) -> Result<(), CliError> {
    let keys = pod.kubernetes.get_secret(&format!("{}-keys", pod.release)).await?;
    let changes = changed_entries(&keys.entries, name, id, secret);
    pod.kubernetes.update_secret(&keys, changes.into_iter().map(|(key, value)| (key, Some(value)))).await
}

/// Returns the entries that store a key under `name`. Another key with that name is kept, under name and id.
fn changed_entries(entries: &BTreeMap<String, String>, name: &str, id: &str, secret: &str) -> Vec<(String, String)> {
    let entry_name = |name: &str, suffix: &str| entry_name(name) + suffix;
    let pair = |name: &str, id: &str, secret: &str| {
        [(entry_name(name, ID_SUFFIX), id.to_owned()), (entry_name(name, SECRET_SUFFIX), secret.to_owned())]
    };

    let mut changes = Vec::from(pair(name, id, secret));
    let previous = entries.get(&entry_name(name, ID_SUFFIX)).zip(entries.get(&entry_name(name, SECRET_SUFFIX)));
    if let Some((previous_id, previous_secret)) = previous.filter(|(previous_id, _)| *previous_id != id) {
        changes.extend(pair(&format!("{name}.{previous_id}"), previous_id, previous_secret));
    }
    changes.retain(|(key, value)| entries.get(key) != Some(value));
    changes
}

/// Updates the recovery file in the Secret `RELEASE-state`. The file of another fleet is never replaced.
pub async fn save_recovery_file(pod: &Pod) -> Result<String, CliError> {
    let state = ReleaseState::read(pod).await?;
    let saved_text = state.secret.entries.get(RECOVERY_FILE_KEY);
    let dir = tempfile::tempdir_in(&pod.host_dir.dir).map_err(io_error_at(&pod.host_dir.dir))?;
    let file = dir.path().join(RECOVERY_FILE_KEY);
    saved_text.map(|text| write_atomically(&file, text)).transpose()?;

    recovery_file::save_internal_copy(&pod.options, &file).await?;
    let text = fs::read_to_string(&file).map_err(io_error_at(&file))?;
    if saved_text == Some(&text) {
        return Ok(String::new());
    }

    state.set(pod, RECOVERY_FILE_KEY, text).await?;
    Ok(format!(
        "Saved {RECOVERY_FILE_KEY} in Secret {}-state. To keep a copy outside the cluster, use `bulkhead recovery-file save -`.",
        pod.release
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_never_overwrites_another_with_the_same_name() {
        let mut entries = BTreeMap::new();
        for (id, secret) in [("first", "1"), ("second", "2")] {
            entries.extend(changed_entries(&entries, "team a", id, secret));
        }

        assert_eq!(entries["team-a.secret-access-key"], "2");
        assert_eq!(entries["team-a.first.secret-access-key"], "1");
        assert!(changed_entries(&entries, "team a", "second", "2").is_empty());
    }

    #[test]
    fn keys_of_different_owners_never_share_an_entry() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("fleet.toml");
        let entries_with = |other_account: &str| {
            let team = "[accounts.team]\nemail = 'a@example.org'\nusers.ci = {}\nusers.app.keys.upload = {}";
            fs::write(&file, format!("{team}\n[accounts.'{other_account}']\nemail = 'b@example.org'"))
                .expect("writable");
            unique_entry_names(&fleet_file::generated_key_names(&file).expect("a valid file"))
        };

        assert_eq!(entries_with("team b").expect("unique"), ["team", "team-b", "team.ci", "team.upload"]);
        assert!(entries_with("team.ci").is_err());
    }
}
