//! `bulkhead server DIR --repair`, which lets a server continue after damage to the log of its index or its directory.

use crate::data_dir;
use anyhow::{Context as _, anyhow, ensure};
use bulkhead_control_plane::directory::keys::FAMILIES;
use bulkhead_hosting::{
    bootstrap,
    host_dir::HostDir,
    protocol::{CONTROL_PLANE_PROCESS, standalone_cell},
    server_state::ServerState,
    takeover,
};
use bulkhead_model::NodeId;
use bulkhead_raft_store::log_repair::{self, ClosedReplica, RepairedLog};
use bulkhead_service::Env;
use std::path::{Path, PathBuf};

const NODE_ID: NodeId = NodeId(1);
const RESTORE_ADVICE: &str =
    "cannot repair the server. If its index is lost too, restore a backup as docs/operators/standalone.md describes";

const INDEX_LOSS: &str = "The last writes, deletions and changes of users or policies before the server stopped may be \
    missing. After a clean stop, or a crash of only the process, nothing is missing; after a power failure, it may be \
    the last minutes. The server will check its accounts, pause scheduled deletions, and make a full backup next.";
const DIRECTORY_LOSS: &str = "The last changes of accounts, root keys and settings before the server stopped may be \
    missing. No object is lost.";

fn index_dir(host_dir: &HostDir) -> PathBuf {
    host_dir.file_path(&format!("nodes/{}-{NODE_ID}/data/index", standalone_cell()))
}

fn directory_dir(host_dir: &HostDir) -> PathBuf {
    bootstrap::database_path(&host_dir.file_path(CONTROL_PLANE_PROCESS))
}

/// Repairs both logs of the server in `dir`, and prints what may be missing.
pub async fn run(dir: &Path) -> anyhow::Result<()> {
    ensure!(ServerState::exists_at(dir), "{} is not the directory of a standalone server", dir.display());
    let _lock = data_dir::lock(dir).context("nothing was repaired; stop the server first")?;
    let host_dir = HostDir::new(dir)?;
    let env = Env::system();

    let mut is_repaired = false;
    let index_dir = index_dir(&host_dir);
    if index_dir.try_exists()? {
        let repaired = bulkhead_cell::node::standalone::repair_index_log(index_dir, NODE_ID, &env).await;
        is_repaired |= report(repaired.context(RESTORE_ADVICE)?, INDEX_LOSS);
    }

    let directory_dir = directory_dir(&host_dir);
    if takeover::has_begun(&host_dir)? {
        ensure!(
            !log_repair::is_damaged(&directory_dir)?,
            "the log in {} cannot be repaired, because other hosts share it. Once they run the control plane, move that \
             directory away, and the server uses theirs",
            directory_dir.display()
        );
    } else if directory_dir.try_exists()? {
        let replica = ClosedReplica { dir: directory_dir, node_id: NODE_ID, families: FAMILIES };
        let repaired = log_repair::repair_offline(replica, None, &env).await;
        is_repaired |= report(repaired.context(RESTORE_ADVICE)?, DIRECTORY_LOSS);
    }

    match is_repaired {
        true => println!("Check the disk. Then start the server, and run: bulkhead --data {} health", dir.display()),
        false => println!("The logs are intact. Nothing was changed."),
    }
    Ok(())
}

/// Returns whether a log was repaired.
fn report(repaired: Option<RepairedLog>, possible_loss: &str) -> bool {
    let Some(RepairedLog { damage, damaged_files_dir, may_lack_entries }) = repaired else { return false };
    println!("Repaired a log, because {damage}.");
    println!("{}", if may_lack_entries { possible_loss } else { "Nothing is missing." });
    if let Some(dir) = damaged_files_dir {
        println!("The damaged files are in {}. Delete them when you no longer need them.", dir.display());
    }
    true
}

/// Replaces the error of a server that has stopped with one that names the repair, if a log is damaged.
pub fn explain_failure(dir: &Path, error: anyhow::Error) -> anyhow::Error {
    let Some(damaged_dir) = find_damaged_log(dir) else { return error };
    // The original error advises what to do in a fleet.
    let cause = format!("{error:#}");
    anyhow!(
        "the log in {} is damaged or missing. To continue without it, and see what may be lost, run `bulkhead server {} \
         --repair`. The cause was: {}",
        damaged_dir.display(),
        dir.display(),
        cause.trim_end_matches(log_repair::REPLACEMENT_ADVICE)
    )
}

fn find_damaged_log(dir: &Path) -> Option<PathBuf> {
    // The logs of a running server change while they are read.
    let _lock = ServerState::exists_at(dir).then(|| data_dir::lock(dir))?.ok()?;
    let host_dir = HostDir::new(dir).ok()?;
    [index_dir(&host_dir), directory_dir(&host_dir)]
        .into_iter()
        .find(|dir| log_repair::is_damaged(dir).unwrap_or(false))
}
