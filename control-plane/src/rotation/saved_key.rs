//! Tracks whether the backup key would survive the loss of the fleet's machines.
//!
//! The digest of the saved key is a file in the hosts' configuration. So it stays with the key when a server grows or
//! the directory is recovered, and it can be stored during an upgrade. It counts only for the target of that time,
//! because an earlier recovery file would lead a restore to outdated backups.

use crate::{
    context::Context,
    directory::{command::host_config::ConfigureHosts, read},
    http::error::HttpError,
    provision::ProvisionError,
};
use bulkhead_hosting::{
    host_config::{DIR_NAME, HostConfig, HostFile, Recipients, key_list_digest},
    host_dir::HostDir,
    protocol::Secret,
};
use bulkhead_raft_store::StateReader;
use std::{fs, path::Path};

const DIGEST_FILE_NAME: &str = "saved-backup-key.sha256";

/// Returns the digest of the backup key that is in use, unless the key is known to exist outside the data directories.
pub fn unsaved_digest(cx: &Context, view: &dyn StateReader) -> Result<Option<String>, ProvisionError> {
    let target = read::backups::backup_config(view)?.target;
    let Some((hosts, target)) = cx.provisioner.host_provisioner().zip(target) else { return Ok(None) };

    let stored = hosts.host_config(view)?;
    let key_file = cx.env.isolation.dir.resolve(&target.key_file);
    let host_dir = HostDir { dir: hosts.config.dir.clone() };
    let empty = HostConfig::default();
    find_unsaved(stored.as_ref().map_or(&empty, |stored| &stored.config), &host_dir, &key_file, &target.location)
}

fn digest_file_text(digest: &str, location: &str) -> String {
    format!("{digest} {location}")
}

fn find_unsaved(
    config: &HostConfig,
    host_dir: &HostDir,
    key_file: &Path,
    location: &str,
) -> Result<Option<String>, ProvisionError> {
    let stored_key = config.files.iter().find(|(name, _)| key_file.ends_with(Path::new(DIR_NAME).join(name)));
    let digest = match stored_key {
        Some((_, file)) => key_list_digest(&file.content.0),
        None if host_dir.contains(key_file) => key_list_digest(
            &fs::read_to_string(key_file).map_err(|reason| ProvisionError::File { file: key_file.into(), reason })?,
        ),
        None => return Ok(None),
    };

    let is_saved =
        config.files.get(DIGEST_FILE_NAME).is_some_and(|file| file.content.0 == digest_file_text(&digest, location));
    Ok((!is_saved).then_some(digest))
}

/// Records that the key with this digest has been saved, if it is the one in use.
pub async fn confirm(cx: &Context, digest: String) -> Result<(), HttpError> {
    let Some(hosts) = cx.provisioner.host_provisioner() else { return Ok(()) };
    // Never replace a newer configuration that a recovered directory has lost.
    hosts.restore_host_config(&cx.env.rng).await?;

    let view = cx.directory.linearizable_view().await?;
    if unsaved_digest(cx, &view)?.as_ref() != Some(&digest) {
        return Ok(());
    }
    let Some(target) = read::backups::backup_config(&view)?.target else { return Ok(()) };
    let stored = hosts.host_config(&view)?;
    drop(view);

    let mut config = stored.as_ref().map(|stored| stored.config.clone()).unwrap_or_default();
    let content = Secret(digest_file_text(&digest, &target.location));
    let file = HostFile { content, recipients: Recipients::ControlPlane };
    config.files.insert(DIGEST_FILE_NAME.into(), file);

    let encrypted_config = hosts.encrypt_host_config(&config, &cx.env.rng)?;
    let expected_changed_at = stored.map(|stored| stored.changed_at);
    cx.directory.propose(ConfigureHosts { expected_changed_at, encrypted_config, original_changed_at: None }).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_in_the_data_directory_is_unsaved_until_its_digest_is_recorded() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let host_dir = HostDir::new(dir.path()).expect("an absolute path");
        fs::write(host_dir.file_path("own.key"), "CC\n").expect("writable");

        for (key_file, saved_key, is_unsaved) in [
            ("fleet.d/backup.key", "", true),
            ("fleet.d/backup.key", "aa", true),
            ("fleet.d/backup.key", "bb\naa\n", false),
            ("/lost/server/fleet.d/backup.key", "", true),
            ("own.key", "", true),
            ("own.key", "cc", false),
            ("/media/safe/backup.key", "", false),
        ] {
            let saved = digest_file_text(&key_list_digest(saved_key), "/target");
            let files = [("backup.key", "bb\naa".to_owned()), (DIGEST_FILE_NAME, saved)];
            let files = files.map(|(name, text)| {
                (name.to_owned(), HostFile { content: Secret(text), recipients: Recipients::ControlPlane })
            });
            let config = HostConfig { files: files.into(), ..HostConfig::default() };

            let find =
                |target| find_unsaved(&config, &host_dir, &host_dir.dir.join(key_file), target).expect("readable");
            assert_eq!(find("/target").is_some(), is_unsaved, "{key_file} after saving {saved_key:?}");
            assert_eq!(find("/next-target").is_some(), !key_file.starts_with("/media"), "{key_file}");
        }
    }
}
