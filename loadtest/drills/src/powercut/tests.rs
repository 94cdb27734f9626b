//! Tests of the FUSE file system that simulates power cuts (a *volume*), mounted and used through the kernel. They are
//! skipped with a message if FUSE file systems cannot be mounted.

use super::{Mount, Volume, check_supported};
use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// A mounted volume in a temporary directory. `mount` is declared first, so that it is unmounted before the directory
/// is removed.
struct Fixture {
    mount: Mount,
    _directory: tempfile::TempDir,
}

impl Fixture {
    /// Prints a message and returns `None` if FUSE file systems cannot be mounted.
    fn new(seed: u64) -> Option<Self> {
        if let Err(error) = check_supported() {
            // `eprintln!` would be captured by the test harness.
            let skip_message = format!("SKIPPED: no file system can be mounted here: {error}\n");
            std::io::Write::write_all(&mut std::io::stderr(), skip_message.as_bytes()).expect("writable");
            return None;
        }

        let directory = tempfile::tempdir().expect("a temporary directory");
        let backing_dir = directory.path().join("store");
        let mount_point = directory.path().join("point");
        fs::create_dir(&backing_dir).expect("writable");
        fs::create_dir(&mount_point).expect("writable");

        let mount = Mount::new(Volume::new(&backing_dir, seed), &mount_point).expect("mounting is supported");
        Some(Self { mount, _directory: directory })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.mount.mount_point().join(name)
    }

    fn sync(&self, name: &str) {
        File::open(self.path(name)).and_then(|file| file.sync_all()).expect("can be synced");
    }
}

#[tokio::test]
async fn synced_data_survives_a_power_cut_and_unsynced_data_can_be_lost() {
    let mut has_lost_data_and_entry = (false, false);
    for seed in 0..12 {
        let Some(mut fixture) = Fixture::new(seed) else { return };
        fs::write(fixture.path("kept"), vec![7; 100_000]).expect("writable");
        fixture.sync("kept");
        fixture.sync(".");
        fs::write(fixture.path("kept"), vec![8; 100_000]).expect("writable");
        fixture.sync("kept");
        fs::write(fixture.path("unnamed"), b"synced, but not its name").expect("writable");
        fixture.sync("unnamed");

        let mut appender = fs::OpenOptions::new().append(true).open(fixture.path("kept")).expect("writable");
        appender.write_all(&[9; 5000]).expect("writable");
        drop(appender);

        let losses = fixture.mount.cut_power().await.expect("no process uses the volume");
        assert_eq!((losses.unsynced_bytes, losses.unsynced_dir_changes), (5000, 1));
        let contents = fs::read(fixture.path("kept")).expect("it was synced");
        assert!(contents[..100_000] == [8; 100_000]);
        assert!(contents[100_000..].iter().all(|byte| [0, 9].contains(byte)));
        has_lost_data_and_entry.0 |= contents.len() < 105_000;
        has_lost_data_and_entry.1 |= !fixture.path("unnamed").exists();
    }

    assert_eq!(has_lost_data_and_entry, (true, true));
}

/// A process in its own mount namespace, which has a copy of every mount. The process exits when this is dropped.
struct MountNamespace(Child);

impl MountNamespace {
    /// Prints a message and returns `None` if `unshare` is not available.
    fn new() -> Option<Self> {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-c", "echo && exec cat"]);
        match command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() {
            Ok(mut process) => {
                // The process writes a byte once it is in its namespace.
                process.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("whoever may mount may unshare");
                Some(Self(process))
            }
            Err(error) => {
                // `eprintln!` would be captured by the test harness.
                let skip_message = format!("SKIPPED: `unshare` cannot be started: {error}\n");
                std::io::Write::write_all(&mut std::io::stderr(), skip_message.as_bytes()).expect("writable");
                None
            }
        }
    }

    /// Reads a file as it is seen from inside the namespace.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(format!("/proc/{}/root{}", self.0.id(), path.display()))
    }
}

impl Drop for MountNamespace {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        self.0.wait().expect("the process is reaped");
    }
}

#[tokio::test]
async fn power_cut_succeeds_while_another_namespace_has_the_mount() {
    let Some(mut fixture) = Fixture::new(1) else { return };
    fs::write(fixture.path("kept"), b"synced").expect("writable");
    fixture.sync("kept");
    fixture.sync(".");

    let Some(namespace) = MountNamespace::new() else { return };
    assert_eq!(namespace.read(&fixture.path("kept")).expect("the namespace has a copy of the mount"), b"synced");
    fixture.mount.cut_power().await.expect("the power cut does not wait for the other namespace");
    assert_eq!(fs::read(fixture.path("kept")).expect("it was synced"), b"synced");
    assert!(
        namespace.read(&fixture.path("kept")).is_err(),
        "the namespace's copy of the mount still works after the FUSE session ended"
    );
}

#[test]
fn link_rename_copy_and_directory_operations_work() {
    let Some(fixture) = Fixture::new(1) else { return };
    fs::create_dir_all(fixture.path("a/b")).expect("writable");
    fs::write(fixture.path("a/b/one"), b"one").expect("writable");
    fs::hard_link(fixture.path("a/b/one"), fixture.path("two")).expect("linkable");
    fs::rename(fixture.path("a/b/one"), fixture.path("a/three")).expect("renamable");
    assert_eq!(fs::read(fixture.path("two")).expect("readable"), b"one");
    fs::copy(fixture.path("two"), fixture.path("four")).expect("copyable");
    fs::rename(fixture.path("four"), fixture.path("a/three")).expect("replaceable");
    assert_eq!(fs::metadata(fixture.path("two")).map(|metadata| metadata.len()).expect("the file exists"), 3);
    for number in 0..500 {
        fs::write(fixture.path(&format!("a/b/{number}")), b"x").expect("writable");
    }

    assert_eq!(fs::read_dir(fixture.path("a/b")).expect("a directory").count(), 500);
    assert!(fs::remove_dir(fixture.path("a")).is_err());
    fs::remove_dir_all(fixture.path("a")).expect("the directory is removable with its contents");

    let remaining_entries: Vec<_> = fs::read_dir(fixture.mount.mount_point()).expect("a directory").flatten().collect();
    assert_eq!(remaining_entries.len(), 1);
}

#[test]
fn fallocate_truncate_locks_and_unlinked_open_files_work() {
    let Some(fixture) = Fixture::new(1) else { return };
    let path = fixture.path("file");
    let mut file = fs::OpenOptions::new().create_new(true).read(true).write(true).open(&path).expect("creatable");
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 1 << 30).expect("supported");
    assert_eq!(file.metadata().map(|metadata| metadata.len()).expect("the file exists"), 1 << 30);
    file.seek(SeekFrom::Start(1 << 20)).and_then(|_| file.write_all(b"here")).expect("writable");
    file.set_len((1 << 20) + 4).expect("the file can be truncated");
    file.try_lock().expect("the file is not locked yet");

    let second_handle = File::open(&path).expect("the file exists");
    assert!(second_handle.try_lock().is_err(), "the lock must exclude other handles");
    fs::remove_file(&path).expect("removable");
    fixture.sync(".");

    let mut bytes = [0; 4];
    std::os::unix::fs::FileExt::read_exact_at(&file, &mut bytes, 1 << 20)
        .expect("an unlinked file stays readable while it is open");
    assert_eq!(&bytes, b"here");
}
