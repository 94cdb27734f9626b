//! `bulkhead recovery-file`: saves and unpacks the one file with the secrets that must be kept outside the fleet.

#[cfg(test)]
mod tests;

use crate::{
    CliError, Connection, GlobalOptions, Output,
    endpoints::{
        backups,
        rotation::{self, SavedBackupKey, SavedRecoveryFile},
    },
    host::agent_service::run_as_agent_user,
    wording::shell_word,
};
use bulkhead_api::BackupTarget;
use bulkhead_hosting::{
    earlier_paths,
    files::{create_private_dir, to_toml, write_atomically},
    host_config::key_list_digest,
    host_dir::{self, HostDir},
    protocol::{FleetSecret, HostRoles, Secret},
};
use bulkhead_service::{isolation::MovedDir, secret_file::SecretFile};
use clap::Subcommand;
use rustix::fs::Access;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

const FORMAT_VERSION: u32 = 1;
const HEADER: &str = "# The keys of a Bulkhead fleet and of its backups. Keep it secret, and outside the fleet.\n\
    # To restore the backups, add `--restore FILE` to `bulkhead server` or `bulkhead init`.\n\n";
/// The file name that stands for standard output.
const STANDARD_OUTPUT: &str = "-";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write the fleet's keys, tokens and backup target to one file.
    ///
    /// Run this on a control plane host, and again after you change the backup target or rotate secrets. An
    /// existing file is updated only if it belongs to this fleet, and it keeps its earlier backup keys.
    #[command(after_help = "Example: bulkhead recovery-file save bulkhead-recovery.toml")]
    Save {
        /// File to write, outside the data directory, or `-` for standard output.
        file: PathBuf,
    },
    /// Extract the keys, and show how to connect a new fleet to the backups.
    ///
    /// This does not require a running control plane.
    #[command(after_help = "Example: bulkhead recovery-file unpack bulkhead-recovery.toml /var/lib/bulkhead/recovered")]
    Unpack {
        /// The recovery file.
        file: PathBuf,
        /// New or empty directory for the extracted files.
        directory: PathBuf,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecoveryFile {
    version: u32,
    region: String,
    ca_certificate: String,
    secrets: BTreeMap<FleetSecret, Secret>,
    /// The backup targets, newest first. Earlier ones are kept, because their backups can be read only with their keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    backups: Vec<SavedTarget>,
}

/// A backup target with the contents of its files.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedTarget {
    key: Secret,
    pub credentials: Option<Secret>,
    pub ca: Option<Secret>,
    pub target: BackupTarget,
}

/// What a restore needs from a recovery file. The keys and the targets are listed newest first.
pub struct RestoreKeys {
    pub region: Option<String>,
    pub keys: Vec<String>,
    pub targets: Vec<SavedTarget>,
}

/// Reads a recovery file, or a file that contains only the backup key.
pub fn read_for_restore(file: &Path) -> Result<RestoreKeys, CliError> {
    let not_found = || CliError::Failed(format!("the recovery file {} was not found", file.display()));
    let text = host_dir::read_text(file)?.ok_or_else(not_found)?;
    if SecretFile::parse(&text).is_ok_and(|keys| keys.keys().is_ok()) {
        return Ok(RestoreKeys { region: None, keys: vec![text], targets: Vec::new() });
    }

    let RecoveryFile { region, backups, .. } = RecoveryFile::read_if_exists(file)?.ok_or_else(not_found)?;
    let keys = backups.iter().map(|saved| saved.key.0.clone()).collect();
    Ok(RestoreKeys { region: Some(region), keys, targets: backups })
}

impl Command {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        match self {
            Self::Save { file } if file == Path::new(STANDARD_OUTPUT) => {
                eprintln!("{}", save(options, &file).await?);
                Ok(Output::already_printed())
            }
            Self::Save { file } => Ok(Output::message(save(options, &file).await?)),
            Self::Unpack { file, directory } => {
                let recovery_file = RecoveryFile::read_if_exists(&file)?
                    .ok_or_else(|| CliError::Failed(format!("file {} not found", file.display())))?;
                let destination = HostDir::new(&directory)?;
                let commands = run_as_agent_user(&destination, || recovery_file.unpack(&destination))?;

                let text = describe_unpacked(&destination.dir, &recovery_file.region, &commands);
                Ok(Output::new(text, &BTreeMap::from([("backup_target_commands", commands)])))
            }
        }
    }
}

/// Writes the recovery file, and returns a message that tells the operator what to do with it.
pub async fn save(options: &GlobalOptions, file: &Path) -> Result<String, CliError> {
    save_and_confirm(options, file, true).await
}

/// Writes a recovery file that stays within the fleet, so `bulkhead health` still asks for a current copy.
pub async fn save_internal_copy(options: &GlobalOptions, file: &Path) -> Result<(), CliError> {
    save_and_confirm(options, file, false).await.map(drop)
}

async fn save_and_confirm(options: &GlobalOptions, file: &Path, confirms: bool) -> Result<String, CliError> {
    let host_dir = HostDir::new(&options.data)?;
    // Check this host's files first, because that error is the more helpful one on a machine that lacks them.
    RecoveryFile::from_host(&host_dir)?;
    let api = options.connect()?;
    let secrets = api.call(rotation::LIST).await?;
    if secrets.rotation.is_some() {
        eprintln!("warning: secrets are being rotated; save the recovery file again when that has finished");
    }

    let mut recovery_file = RecoveryFile::from_host(&host_dir)?;
    let target = api.call(backups::OVERVIEW).await?.target;
    let dir = earlier_paths::load(&host_dir.dir);
    recovery_file.backups.extend(target.map(|target| SavedTarget::from_target(target, &dir)).transpose()?);
    let backup_key = recovery_file.backups.first().map(|saved| saved.key.clone());

    let backup_note = match recovery_file.backups.is_empty() {
        true => "\nThe fleet has no backup target. After you set one, run `bulkhead recovery-file save` again.",
        false => "",
    };
    let is_printed = file == Path::new(STANDARD_OUTPUT);
    if is_printed {
        recovery_file.print()?;
    } else {
        recovery_file.write(&host_dir, file)?;
    }

    if !is_printed && host_dir.contains(file) {
        return Ok(format!(
            "Wrote {}, but it does not count as saved, because it would be lost with the data directory.\nRun \
             `bulkhead recovery-file save FILE` with a file elsewhere.{backup_note}",
            file.display()
        ));
    }

    if confirms && secrets.rotation.is_none() {
        if let Some(key) = backup_key.filter(|_| secrets.is_backup_key_unsaved)
            && !confirm_backup_key(&api, &key.0).await?
        {
            return Err(CliError::Failed(
                "the recovery file lacks the current backup key, which has not reached this machine yet; run the \
                 command again"
                    .into(),
            ));
        }
        if secrets.is_recovery_file_outdated {
            let request = SavedRecoveryFile { revision: secrets.revision };
            api.call_with_body(rotation::CONFIRM_RECOVERY_FILE, &request).await?;
        }
    }

    let destination = if is_printed { "the output".to_owned() } else { file.display().to_string() };
    Ok(format!(
        "Saved the fleet's keys in {destination}. Copy this file to a safe place outside the fleet:\nif its machines \
         are lost, no object or backup can be decrypted without it.{backup_note}"
    ))
}

/// Records that a backup key is kept elsewhere. Returns whether the key that is in use now counts as saved.
pub async fn confirm_backup_key(api: &Connection, key: &str) -> Result<bool, CliError> {
    let request = SavedBackupKey { digest: key_list_digest(key) };
    Ok(!api.call_with_body(rotation::CONFIRM_BACKUP_KEY, &request).await?.is_backup_key_unsaved)
}

/// Checks that this host's recovery file can be saved as `file`, even if the fleet does not exist yet.
pub fn check_destination(host_dir: &HostDir, file: &Path) -> Result<(), CliError> {
    read_own_file(host_dir, file)?;

    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    rustix::fs::access(dir, Access::WRITE_OK)
        .map_err(|error| CliError::Failed(format!("{} cannot be written: {error}", file.display())))
}

/// Reads the file that is about to be replaced. Fails if it is not a recovery file of this host's fleet.
fn read_own_file(host_dir: &HostDir, file: &Path) -> Result<Option<RecoveryFile>, CliError> {
    let Some(existing) = RecoveryFile::read_if_exists(file)? else { return Ok(None) };
    let parse = |text: Option<&String>| text.and_then(|text| SecretFile::parse(text).ok()).unwrap_or_default();
    let own_keys = parse(host_dir::read_text(&host_dir.secret_file(FleetSecret::FleetKey))?.as_ref());
    let saved_keys = parse(existing.secrets.get(&FleetSecret::FleetKey).map(|secret| &secret.0));

    // A rotation keeps the earlier fleet keys.
    if saved_keys.accepted.is_empty() || !saved_keys.all().all(|saved| own_keys.all().any(|own| own == saved)) {
        return Err(CliError::Failed(format!(
            "{} holds the keys of another fleet, and was not changed; move it away or choose another file",
            file.display()
        )));
    }

    Ok(Some(existing))
}

fn read_required(file: &Path) -> Result<Secret, CliError> {
    let reason = match fs::read_to_string(file) {
        Ok(text) if !text.trim().is_empty() => return Ok(Secret(text.trim_start_matches('\u{feff}').to_owned())),
        Ok(_) => "the file is empty".to_owned(),
        Err(error) => error.to_string(),
    };

    Err(CliError::Failed(format!(
        "the recovery file was not saved, because {} cannot be read: {reason}.\nRun `sudo bulkhead recovery-file save \
         FILE` on a machine that has this file.",
        file.display()
    )))
}

impl RecoveryFile {
    fn from_host(host_dir: &HostDir) -> Result<Self, CliError> {
        let mut secrets = BTreeMap::new();
        for secret in FleetSecret::for_roles(HostRoles { control_plane: true, router: true }) {
            secrets.insert(*secret, read_required(&host_dir.secret_file(*secret))?);
        }

        let Some(identity) = host_dir.load_identity()? else {
            return Err(CliError::Failed("this machine is not a host; run the command on a control plane host".into()));
        };
        let ca_certificate = read_required(&host_dir.mutual_tls_files().ca)?.0;
        Ok(Self { version: FORMAT_VERSION, region: identity.region, ca_certificate, secrets, backups: Vec::new() })
    }

    fn read_if_exists(file: &Path) -> Result<Option<Self>, CliError> {
        let Some(text) = host_dir::read_text(file)? else { return Ok(None) };

        // The parser's own message is not shown, because it quotes the file, which holds secrets.
        let reason = match toml::from_str::<Self>(&text) {
            Ok(parsed) if parsed.version == FORMAT_VERSION => return Ok(Some(parsed)),
            Ok(parsed) => format!("it has format version {}", parsed.version),
            Err(error) => {
                let offset = error.span().map_or(0, |span| span.start);
                format!("line {} is not valid", text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1)
            }
        };
        Err(CliError::Failed(format!("{} is not a recovery file that this build can read: {reason}", file.display())))
    }

    fn print(&self) -> Result<(), CliError> {
        let mut output = io::stdout().lock();
        write!(output, "{HEADER}{}", to_toml(self))
            .and_then(|()| output.flush())
            .map_err(|error| CliError::Failed(format!("cannot write the recovery file to standard output: {error}")))
    }

    fn write(mut self, host_dir: &HostDir, file: &Path) -> Result<(), CliError> {
        for earlier in read_own_file(host_dir, file)?.into_iter().flat_map(|existing| existing.backups) {
            let is_same =
                |saved: &SavedTarget| saved.key == earlier.key && saved.target.location == earlier.target.location;
            if !self.backups.iter().any(is_same) {
                self.backups.push(earlier);
            }
        }

        Ok(write_atomically(file, &format!("{HEADER}{}", to_toml(&self)))?)
    }

    /// Writes the secrets under the names that they have on a host. Returns the `backup target` command of each target.
    fn unpack(&self, destination: &HostDir) -> Result<Vec<String>, CliError> {
        let dir = &destination.dir;
        if !host_dir::sorted_dir_entries(dir)?.is_empty() {
            return Err(CliError::Failed(format!("{} is not empty; choose a new directory", dir.display())));
        }

        create_private_dir(&destination.file_path("tls"))?;
        write_atomically(&destination.mutual_tls_files().ca, &self.ca_certificate)?;
        for (secret, content) in &self.secrets {
            write_atomically(&destination.secret_file(*secret), &content.0)?;
        }

        let mut commands = Vec::new();
        for (index, saved) in self.backups.iter().enumerate() {
            let stem = if index == 0 { "backup".to_owned() } else { format!("earlier-backup-{index}") };
            commands.push(saved.unpack(&dir.join(stem))?);
        }

        Ok(commands)
    }
}

impl SavedTarget {
    fn from_target(target: BackupTarget, dir: &MovedDir) -> Result<Self, CliError> {
        let read = |file: &String| read_required(&dir.resolve(file));
        Ok(Self {
            key: read(&target.key_file)?,
            credentials: target.credentials_file.as_ref().map(read).transpose()?,
            ca: target.ca_file.as_ref().map(read).transpose()?,
            target,
        })
    }

    /// Writes the target's files, named after `stem`, and returns the command that sets the target. The command omits
    /// the drill cell, which a new fleet does not have.
    fn unpack(&self, stem: &Path) -> Result<String, CliError> {
        let target = &self.target;
        let mut command = format!("bulkhead backup target {}", shell_word(&target.location));
        for (name, content) in
            [("key", Some(&self.key)), ("credentials", self.credentials.as_ref()), ("ca", self.ca.as_ref())]
        {
            let Some(content) = content else { continue };
            let file = stem.with_extension(name);
            write_atomically(&file, &content.0)?;
            command.push_str(&format!(" --{name}-file {}", shell_word(&file.to_string_lossy())));
        }

        command.push_str(&format!(
            " --signing-region {} --every-hours {} --full-days {} --keep-days {} --drill-days {}",
            shell_word(&target.signing_region),
            target.interval_hours,
            target.full_interval_days,
            target.keep_days,
            target.drill_interval_days
        ));
        command.extend(target.region.iter().map(|region| format!(" --region {}", shell_word(region))));
        command.extend(target.use_compliance_mode.then_some(" --compliance"));
        Ok(command)
    }
}

fn describe_unpacked(dir: &Path, region: &str, commands: &[String]) -> String {
    let mut text = format!(
        "Unpacked the keys and tokens into {}, with the names that they have in {}.\n",
        dir.display(),
        host_dir::DEFAULT_DIR
    );

    let Some((newest, earlier)) = commands.split_first() else {
        return text + "The fleet had no backup target when this file was saved.\n";
    };
    text.push_str(&format!(
        "To restore the backups, add `--restore FILE` to `bulkhead server` or `bulkhead init`. For another kind of fleet \
         in\nregion {region}, make the backup files readable at the same paths on each control plane machine, and \
         run:\n  {newest}\n"
    ));
    text.extend(earlier.iter().map(|command| format!("For an earlier backup target or key:\n  {command}\n")));
    text
}
