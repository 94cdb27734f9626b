//! Gives a temporary server or fleet a directory for its backups.

use bulkhead_loadtest::fleet::LocalCluster;
use std::{fs, path::Path};

/// Creates the directory `target` and a key file beside it, and makes it the backup target.
pub async fn set_backup_target(cluster: &LocalCluster, target: &Path) -> anyhow::Result<()> {
    let key_file = target.with_extension("key");
    fs::create_dir(target)?;
    fs::write(&key_file, "0f".repeat(32))?;

    let arguments = ["backup", "target", &target.to_string_lossy(), "--key-file", &key_file.to_string_lossy()];
    cluster.run_cli(&arguments).await.map(drop)
}
