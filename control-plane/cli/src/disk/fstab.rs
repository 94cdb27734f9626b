//! Reads and extends the table of the file systems that are mounted at boot.

use bulkhead_service::durable;
use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
};

const MOUNT_OPTIONS: &str = "nofail,x-systemd.before=bulkhead-host.service";

pub struct Fstab {
    file: PathBuf,
    text: String,
}

impl Fstab {
    pub fn read(file: &Path) -> Result<Self, String> {
        let read_error = |error: std::io::Error| format!("{} cannot be read: {error}", file.display());
        let text = fs::read_to_string(file).map_err(read_error)?;
        Ok(Self { file: file.canonicalize().map_err(read_error)?, text })
    }

    /// Returns the source and the mount point of each entry.
    fn entries(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        self.text.lines().filter_map(|line| {
            let mut fields = line.split_whitespace();
            let source = fields.next().filter(|source| !source.starts_with('#'))?;
            Some((source, PathBuf::from(fields.next()?.replace("\\040", " "))))
        })
    }

    /// Returns the mount point of the entry that refers to a device, by its path or by the UUID of its file system.
    pub fn mount_point_of(&self, device: &Path, uuid: Option<&str>) -> Option<PathBuf> {
        let refers_to_device = |source: &str| match source.strip_prefix("UUID=") {
            Some(listed_uuid) => Some(listed_uuid.trim_matches('"')) == uuid,
            None => Path::new(source).canonicalize().is_ok_and(|path| path == device),
        };
        self.entries().find(|(source, _)| refers_to_device(source)).map(|(_, mount_point)| mount_point)
    }

    pub fn has_mount_point(&self, dir: &Path) -> bool {
        self.entries().any(|(_, mount_point)| mount_point == dir)
    }

    /// Adds an entry, unless the mount point already has one.
    pub fn add(self, uuid: &str, mount_point: &Path, file_system: &str) -> Result<(), String> {
        if self.has_mount_point(mount_point) {
            return Ok(());
        }

        let separator = if self.text.is_empty() || self.text.ends_with('\n') { "" } else { "\n" };
        let escaped_mount_point = mount_point.display().to_string().replace(' ', "\\040");
        let text =
            format!("{}{separator}UUID={uuid} {escaped_mount_point} {file_system} {MOUNT_OPTIONS} 0 2\n", self.text);

        let result = durable::replace_with(&self.file, durable::PRIVATE_MODE, |file| {
            file.set_permissions(self.file.metadata()?.permissions())?;
            file.write_all(text.as_bytes())
        });
        result.map_err(|error| format!("{} cannot be written: {error}", self.file.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_added_once_and_found_by_uuid() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("fstab");
        let original = "#UUID=b /old ext4 defaults 0 2\nUUID=a / ext4 defaults 0 1";
        fs::write(&file, original).expect("writable");

        let read = || Fstab::read(&file).expect("readable");
        let device = dir.path().join("sdb");
        let mount_point = Path::new("/my host/disks/1");
        assert_eq!(read().mount_point_of(&device, Some("b")), None);

        for _ in 0..2 {
            read().add("b", mount_point, "ext4").expect("writable");
        }
        assert_eq!(read().text, format!("{original}\nUUID=b /my\\040host/disks/1 ext4 {MOUNT_OPTIONS} 0 2\n"));
        assert_eq!(read().mount_point_of(&device, Some("b")).as_deref(), Some(mount_point));
    }
}
