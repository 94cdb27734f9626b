//! Tests of saving and unpacking recovery files.

use super::*;
use bulkhead_hosting::host_dir::HostIdentity;
use std::os::unix::fs::PermissionsExt as _;

/// Creates the files of a control plane host. Every secret contains the host's name.
fn create_host(parent: &Path, name: &str) -> HostDir {
    let host_dir = HostDir::new(&parent.join(name)).expect("a path");
    create_private_dir(&host_dir.file_path("tls")).expect("writable");
    write_atomically(&host_dir.mutual_tls_files().ca, "first line\nsecond line\n").expect("writable");
    for secret in FleetSecret::for_roles(HostRoles { control_plane: true, router: true }) {
        write_atomically(&host_dir.secret_file(*secret), &format!("{secret:?} of {name}")).expect("writable");
    }

    let identity = HostIdentity {
        name: name.parse().expect("a name"),
        az: "az-a".parse().expect("an AZ"),
        address: [192, 0, 2, 1].into(),
        control_plane_addresses: Vec::new(),
        region: "us-east-1".into(),
        domains: Vec::new(),
        serves_cell_endpoint: true,
    };
    host_dir.save_identity(&identity).expect("writable");
    host_dir
}

fn save_with_backup_key(host_dir: &HostDir, file: &Path, key: &str) -> Result<(), CliError> {
    let key_file = host_dir.file_path("backup.key");
    write_atomically(&key_file, key)?;
    let target = format!(
        "to = 'https://b.example.org?style=virtual'\nkey_file = {key_file:?}\nsigning_region = 'us-east-1'\n\
         compliance = true\nevery_hours = 6\nfull_days = 30\nkeep_days = 90\ndrill_days = 7"
    );

    let mut recovery_file = RecoveryFile::from_host(host_dir)?;
    recovery_file
        .backups
        .push(SavedTarget::from_target(toml::from_str(&target).expect("a target"), &MovedDir::default())?);
    recovery_file.write(host_dir, file)
}

#[test]
fn unpacking_returns_the_secrets_and_every_saved_backup_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let host_dir = create_host(dir.path(), "a1");
    let file = dir.path().join("recovery.toml");
    for key in ["old", "new", "new"] {
        save_with_backup_key(&host_dir, &file, key).expect("saved");
    }
    assert_eq!(file.metadata().expect("it exists").permissions().mode() & 0o777, 0o600);

    let destination = HostDir::new(&dir.path().join("unpacked")).expect("a path");
    let recovery_file = RecoveryFile::read_if_exists(&file).expect("valid").expect("it exists");
    let commands = recovery_file.unpack(&destination).expect("unpacked");
    assert_eq!(commands.len(), 2);
    assert!(commands[0].starts_with("bulkhead backup target 'https://b.example.org?style=virtual' --key-file "));
    assert!(commands[0].ends_with("--keep-days 90 --drill-days 7 --compliance"));

    for (name, content) in [
        ("fleet.key", "FleetKey of a1"),
        ("tls/ca.key", "CaKey of a1"),
        ("tls/ca.crt", "first line\nsecond line\n"),
        ("backup.key", "new"),
        ("earlier-backup-1.key", "old"),
    ] {
        assert_eq!(fs::read_to_string(destination.file_path(name)).expect(name), content);
    }
    assert!(recovery_file.unpack(&destination).is_err(), "existing files are not overwritten");
}

#[test]
fn file_of_another_fleet_or_program_is_not_overwritten_or_quoted() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("recovery.toml");
    save_with_backup_key(&create_host(dir.path(), "a1"), &file, "key").expect("saved");

    let other_host = create_host(dir.path(), "b1");
    assert!(save_with_backup_key(&other_host, &file, "key").is_err());
    assert!(check_destination(&HostDir::new(&dir.path().join("new")).expect("a path"), &file).is_err());

    fs::write(&file, "password = hunter2").expect("writable");
    let error = save_with_backup_key(&other_host, &file, "key").expect_err("not a recovery file");
    assert!(!error.to_string().contains("hunter2"));
}

#[test]
fn missing_secret_fails_the_save() {
    let dir = tempfile::tempdir().expect("a directory");
    let host_dir = create_host(dir.path(), "a1");
    fs::remove_file(host_dir.secret_file(FleetSecret::CaKey)).expect("it exists");

    assert!(RecoveryFile::from_host(&host_dir).is_err_and(|error| error.to_string().contains("ca.key")));
}
