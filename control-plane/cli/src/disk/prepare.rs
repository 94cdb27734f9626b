//! `bulkhead disk prepare`: formats the blank disks of this machine, and mounts them where the agent finds them.
//!
//! Each step can be repeated. The file system's label shows that an interrupted run has formatted the disk, and the
//! entry in `/etc/fstab` records which mount point that run chose.

use super::{
    block_device::{BlockDevice, Signature, run_tool},
    fstab::Fstab,
};
use crate::{
    CliError, GlobalOptions, Output,
    host::agent_service::{self, run_as_agent_user},
    limits::DISK_NUMBER_MAX,
    prompt::Confirmation,
};
use bulkhead_agent::machine;
use bulkhead_hosting::{
    error::io_error_at,
    files::create_private_dir,
    host_dir::{HostDir, sorted_dir_entries},
};
use bulkhead_model::text::format_bytes;
use clap::Args;
use serde::Serialize;
use std::{
    fs::{self, File},
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
    process::Command,
};

const FSTAB_FILE: &str = "/etc/fstab";
const FILE_SYSTEM_LABEL: &str = "bulkhead";

#[derive(Debug, Args)]
pub struct Prepare {
    /// Block devices, such as /dev/sdb.
    #[arg(required = true, value_name = "DEVICE")]
    devices: Vec<PathBuf>,
    #[command(flatten)]
    yes: Confirmation,
}

/// The states in which a device can be prepared.
enum DiskState {
    Blank {
        bytes: u64,
    },
    /// The device has a file system that belongs to Bulkhead, and is not mounted.
    Formatted(Signature),
    Mounted {
        file_system: Signature,
        mount_point: PathBuf,
    },
}

#[derive(Serialize)]
struct PreparedDisk {
    device: PathBuf,
    mount_point: PathBuf,
    formatted: bool,
    has_node_data: bool,
}

impl Prepare {
    pub fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        if !rustix::process::geteuid().is_root() {
            return Err(CliError::Failed("preparing disks requires root; run the command with sudo".into()));
        }

        let host_dir = HostDir::new(&options.clone().with_host_data_dir_default(true).data)?;
        let mut devices = Vec::new();
        let mut plan = Vec::new();
        for path in &self.devices {
            let name = path.display();
            let refusal = |reason| CliError::Failed(format!("cannot use {name}: {reason}.\nNothing was changed."));
            let device = BlockDevice::at(path).map_err(refusal)?;
            plan.push(match examine(&host_dir, &device).map_err(refusal)? {
                DiskState::Blank { bytes } => format!("This formats {name} ({}) and mounts it.", format_bytes(bytes)),
                DiskState::Formatted(_) | DiskState::Mounted { .. } => format!("This mounts {name} with its data."),
            });
            devices.push(device);
        }
        self.yes.confirm(&plan.join("\n"))?;

        let disks_dir = host_dir.file_path("disks");
        agent_service::give_empty_dirs_to_agent_user(&host_dir)?;
        run_as_agent_user(&host_dir, || Ok(create_private_dir(&disks_dir)?))?;

        // Concurrent commands could choose the same mount point, or overwrite each other's entries in fstab.
        let lock = File::open(&disks_dir).map_err(io_error_at(&disks_dir))?;
        lock.lock().map_err(io_error_at(&disks_dir))?;

        let mut disks = Vec::new();
        for device in &devices {
            disks.push(prepare(&host_dir, device).map_err(|error| {
                let name = device.path.display();
                CliError::Failed(format!("cannot prepare {name}: {error}.\nFix that, and run the command again."))
            })?);
        }

        let mount_points: Vec<_> = disks.iter().map(|disk| disk.mount_point.clone()).collect();
        agent_service::show_mounts_to_agent(&host_dir, &mount_points)?;
        Ok(Output::new(describe(&disks, HostDir::exists_at(&host_dir.dir)), &disks))
    }
}

/// Returns the state of a device, or the reason why it must be left alone.
fn examine(host_dir: &HostDir, device: &BlockDevice) -> Result<DiskState, String> {
    let disks_dir = host_dir.file_path("disks");
    let mounted_disks = if disks_dir.exists() { host_dir.mounted_disks() } else { Ok(Vec::new()) };
    let is_on_device = |dir: &PathBuf| dir.metadata().is_ok_and(|metadata| metadata.dev() == device.number);
    if let Some(mount_point) = mounted_disks.map_err(|error| error.to_string())?.into_iter().find(is_on_device) {
        return Ok(DiskState::Mounted { file_system: supported_file_system(&device.signatures()?)?, mount_point });
    }

    let bytes = device.require_unused()?;
    let signatures = device.signatures()?;
    let uuid = signatures.first().map(|signature| signature.uuid.as_str());
    let listed_mount_point = Fstab::read(Path::new(FSTAB_FILE))?.mount_point_of(&device.path, uuid);
    if let Some(dir) = listed_mount_point.filter(|dir| dir.parent() != Some(disks_dir.as_path())) {
        return Err(format!("{FSTAB_FILE} mounts it at {}", dir.display()));
    }

    if signatures.is_empty() {
        return Ok(DiskState::Blank { bytes });
    }

    let file_system = supported_file_system(&signatures)?;
    if file_system.label == FILE_SYSTEM_LABEL || has_node_data(device, &file_system)? {
        Ok(DiskState::Formatted(file_system))
    } else {
        Err(not_blank_reason(&signatures))
    }
}

fn supported_file_system(signatures: &[Signature]) -> Result<Signature, String> {
    match signatures {
        [only] if matches!(only.kind.as_str(), "ext4" | "xfs") && !only.uuid.is_empty() => Ok(only.clone()),
        _ => Err(not_blank_reason(signatures)),
    }
}

fn not_blank_reason(signatures: &[Signature]) -> String {
    let kinds: Vec<_> = signatures.iter().map(|signature| signature.kind.as_str()).collect();
    format!(
        "it is not blank ({}), and no Bulkhead data was found on it. If you no longer need its contents, erase them \
         with `wipefs --all`",
        kinds.join(", ")
    )
}

/// Looks for a node's data in an unmounted file system. The journal is not replayed, so nothing is written.
fn has_node_data(device: &BlockDevice, file_system: &Signature) -> Result<bool, String> {
    let dir = PathBuf::from(format!("/run/bulkhead-disk-{}", std::process::id()));
    create_private_dir(&dir).map_err(|error| error.to_string())?;

    let options = ["-t", file_system.kind.as_str(), "-o", "ro,norecovery,nosuid,nodev,noexec"];
    let result = run_tool(Command::new("mount").args(options).arg(&device.path).arg(&dir)).and_then(|_| {
        let result = machine::has_node_data(&dir).map_err(|error| error.to_string());
        run_tool(Command::new("umount").arg(&dir)).and(result)
    });

    // An empty directory in /run does no harm.
    drop(fs::remove_dir(&dir));
    result
}

fn prepare(host_dir: &HostDir, device: &BlockDevice) -> Result<PreparedDisk, CliError> {
    // Examine the device again, because it may have changed while the command waited for confirmation.
    let state = examine(host_dir, device).map_err(CliError::Failed)?;
    let formatted = matches!(state, DiskState::Blank { .. });
    let (file_system, current_mount_point) = match state {
        DiskState::Blank { .. } => (create_file_system(device).map_err(CliError::Failed)?, None),
        DiskState::Formatted(file_system) => (file_system, None),
        DiskState::Mounted { file_system, mount_point } => (file_system, Some(mount_point)),
    };

    let fstab = Fstab::read(Path::new(FSTAB_FILE)).map_err(CliError::Failed)?;
    let is_mounted = current_mount_point.is_some();
    let mount_point = current_mount_point
        .or_else(|| fstab.mount_point_of(&device.path, Some(&file_system.uuid)))
        .or_else(|| unused_mount_point(host_dir, &fstab))
        .ok_or_else(|| CliError::Failed("all mount points are taken".into()))?;
    fstab.add(&file_system.uuid, &mount_point, &file_system.kind).map_err(CliError::Failed)?;

    if !is_mounted {
        run_as_agent_user(host_dir, || Ok(create_private_dir(&mount_point)?))?;
        if mount_point.is_symlink() || !sorted_dir_entries(&mount_point)?.is_empty() {
            return Err(CliError::Failed(format!("{} is not an empty directory", mount_point.display())));
        }

        let mut mount = Command::new("mount");
        run_tool(mount.arg("-t").arg(&file_system.kind).arg(&device.path).arg(&mount_point))
            .map_err(CliError::Failed)?;
    }

    give_to_agent_user(host_dir, &mount_point)?;
    let has_node_data = machine::has_node_data(&mount_point)?;
    Ok(PreparedDisk { device: device.path.clone(), mount_point, formatted, has_node_data })
}

fn create_file_system(device: &BlockDevice) -> Result<Signature, String> {
    // Root needs no reserved space on a data disk. The files are large, so one inode for each MiB is enough.
    let options = ["-q", "-m", "0", "-i", "1048576", "-L", FILE_SYSTEM_LABEL];
    run_tool(Command::new("mkfs.ext4").args(options).arg(&device.path))?;
    supported_file_system(&device.signatures()?)
}

/// Existing directories are not reused, because a node may be waiting for its missing disk to return there.
fn unused_mount_point(host_dir: &HostDir, fstab: &Fstab) -> Option<PathBuf> {
    let mut candidates = (1..=DISK_NUMBER_MAX).map(|number| host_dir.file_path("disks").join(number.to_string()));
    candidates.find(|dir| matches!(dir.try_exists(), Ok(false)) && !fstab.has_mount_point(dir))
}

/// Changes the owner of a disk and of the nodes' directories on it. The user may have had another id on the host from
/// which the disk was moved.
fn give_to_agent_user(host_dir: &HostDir, mount_point: &Path) -> Result<(), CliError> {
    let Some((user, group)) = agent_service::agent_uid_and_gid(host_dir) else { return Ok(()) };
    lchown(mount_point, Some(user), Some(group)).map_err(io_error_at(mount_point))?;

    for dir in sorted_dir_entries(mount_point)?.into_iter().filter(|dir| machine::is_node_dir(dir)) {
        // `chown` changes a directory after its contents, so an interrupted change is repeated.
        if dir.symlink_metadata().map_err(io_error_at(&dir))?.uid() != user {
            let mut chown = Command::new("chown");
            run_tool(chown.args(["-R", "-h"]).arg(format!("+{user}:+{group}")).arg(&dir)).map_err(CliError::Failed)?;
        }
    }
    Ok(())
}

fn describe(disks: &[PreparedDisk], has_joined: bool) -> String {
    let mut text = String::new();
    for disk in disks {
        let device = disk.device.display();
        let mount_point = disk.mount_point.display();
        text.push_str(&match (disk.formatted, disk.has_node_data) {
            (true, _) => format!("Formatted {device} and mounted it at {mount_point}.\n"),
            (false, true) => format!("{device} is mounted at {mount_point}. It holds a node's data, which was kept.\n"),
            (false, false) => format!("{device} is mounted at {mount_point}.\n"),
        });
    }

    if !has_joined {
        text.push_str("Next, run `bulkhead init` or this machine's join command.\n");
    } else if disks.iter().any(|disk| !disk.has_node_data) {
        text.push_str(
            "Existing cells do not grow: new disks become a new cell. When a host in each AZ has new disks, run\n\
             `bulkhead cell replace CELL --blueprint fit` to move to a larger cell, or `bulkhead cell stamp` to add \
             one.\n",
        );
    }
    text
}
