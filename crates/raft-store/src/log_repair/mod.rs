//! Replaces a damaged log with one that continues from the state.
//!
//! A starting node does that by itself if it can prove that it forgets nothing: every entry that the state lacks is
//! intact, and so is the vote, unless the node is the only one in its group. Anything else needs [`repair_offline`],
//! which only such a sole node may use.
//!
//! ```text
//! log.new/         the new log while it is written
//! log.repaired/    the complete new log; it replaces log/, at the next start if a crash comes first
//! log.damaged-N/   the damaged files
//! ```

use crate::{
    handle::OpenError,
    identity,
    limits::{LOG_FILE_BYTES_MAX, REPAIR_CACHE_BYTES},
    log::salvage::{Salvage, find_gap_before_end},
    machine::StateColumnFamily,
    medium::StorageMedium,
    open::open_error,
    resources::ResourceLimits,
    store::{AppliedState, OpenMode, Store, files},
    types::{Command, Entry, LogId, Membership, Vote, position_after},
};
use bulkhead_model::NodeId;
use bulkhead_service::Env;
use bytes::Bytes;
use openraft::{EntryPayload, entry::RaftEntry as _, impls::leader_id_adv::LeaderId};
use std::{
    io,
    path::{Path, PathBuf},
};

/// Ends the error of a node that cannot start with its log. It does not apply to the only node of a group.
pub const REPLACEMENT_ADVICE: &str = "; replace the node under a new id";

/// The result of [`repair_offline`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairedLog {
    /// The first place that was damaged.
    pub damage: String,
    /// Where the damaged files are now, unless the log's directory was missing.
    pub damaged_files_dir: Option<PathBuf>,
    /// Whether acknowledged commands may be lost.
    pub may_lack_entries: bool,
}

/// The data directory of a replica that is not open.
#[derive(Debug, Clone)]
pub struct ClosedReplica {
    pub dir: PathBuf,
    pub node_id: NodeId,
    pub families: &'static [StateColumnFamily],
}

/// Returns whether the replica in `dir` has been created, and its log is damaged or missing.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn is_damaged(dir: &Path) -> io::Result<bool> {
    Ok(identity::exists(dir)? && Salvage::read(&dir.join("log"), u64::MAX)?.damage.is_some())
}

/// Repairs the log of the only node of a group. Returns `None` if the log is intact.
///
/// If entries may be lost, the new log ends with `command_after_loss`, so that the state machine learns of the loss
/// before it applies any new command.
///
/// # Errors
/// Fails if the replica is open, if its group has other nodes, or if its state cannot be read. Nothing is changed then.
pub async fn repair_offline(
    replica: ClosedReplica,
    command_after_loss: Option<Bytes>,
    env: &Env,
) -> Result<Option<RepairedLog>, OpenError> {
    let _lock = identity::lock_directory(&replica.dir, &env.clock).await?;
    let repair = move || replica.repair_with_loss(command_after_loss);
    env.tasks.run_blocking_work(repair).await.map_err(open_error("the disk"))?
}

impl ClosedReplica {
    /// Runs before the log is opened. Fails if opening it could mistake damage for the log's end.
    pub(crate) fn check_newest_file(&self) -> Result<(), OpenError> {
        if let Some(gap) = find_gap_before_end(&self.dir.join("log")).map_err(open_error("the log"))? {
            self.repair_without_loss(gap.may_be_torn)?;
        }
        Ok(())
    }

    /// Returns whether the log was damaged, and has been replaced. Fails if that could lose a vote or an entry,
    /// unless the damage may be a torn tail, which opening the log truncates.
    pub(crate) fn repair_without_loss(&self, may_be_torn: bool) -> Result<bool, OpenError> {
        let (state, salvage) = match self.read() {
            // A damaged state is rebuilt once the log is open.
            Err(_) if may_be_torn => return Ok(false),
            result => result?,
        };
        let Some(damage) = salvage.damage.clone() else { return Ok(false) };
        let is_sole_node = self.is_sole_node(&state, &salvage);
        let is_lossless = !salvage.may_lack_entries
            && (is_sole_node
                || !salvage.may_lack_vote && (salvage.entries.is_empty() || salvage.applied_id == state.last_log_id));
        let Some(applied) = state.last_log_id.filter(|_| is_lossless) else {
            // Only a node with peers can apply an entry that it has not synced.
            if may_be_torn && !is_sole_node {
                return Ok(false);
            }
            return Err(OpenError(format!(
                "cannot open the log: {damage}, and a vote or acknowledged entries may be lost{REPLACEMENT_ADVICE}"
            )));
        };

        if let Some(damaged_files_dir) = self.replace_log(salvage, applied)? {
            files::remove_if_exists(&damaged_files_dir).map_err(open_error("the damaged log"))?;
        }
        tracing::warn!("{damage}. The log was rewritten and nothing is lost, but check the disk");
        Ok(true)
    }

    fn repair_with_loss(&self, command_after_loss: Option<Bytes>) -> Result<Option<RepairedLog>, OpenError> {
        finish_replacement(&self.dir).map_err(open_error("the log"))?;
        if !is_damaged(&self.dir).map_err(open_error("the log"))? {
            return Ok(None);
        }

        let (state, mut salvage) = self.read()?;
        let Some(damage) = salvage.damage.clone() else { return Ok(None) };
        let Some(applied) = state.last_log_id.filter(|_| self.is_sole_node(&state, &salvage)) else {
            let reason = "is not the only member of its group, and the others rely on its log; replace the node";
            return Err(OpenError(format!("{} {reason}", self.dir.display())));
        };

        let may_lack_entries = salvage.may_lack_entries;
        if let Some(command) = command_after_loss.filter(|_| may_lack_entries) {
            salvage.highest_term = salvage.highest_term.max(applied.leader_id.term) + 1;
            let leader = LeaderId { term: salvage.highest_term, node_id: self.node_id.0 };
            let id = LogId::new(leader, applied.index + 1 + salvage.entries.len() as u64);
            salvage.entries.push(Entry::new(id, EntryPayload::Normal(Command(command))));
        }

        let damaged_files_dir = self.replace_log(salvage, applied)?;
        Ok(Some(RepairedLog { damage, damaged_files_dir, may_lack_entries }))
    }

    /// Opening the state also syncs it, so the entries that it holds are no longer needed.
    fn read(&self) -> Result<(AppliedState, Salvage), OpenError> {
        let state_dir = self.dir.join("state");
        if !state_dir.join("CURRENT").try_exists().map_err(open_error("the state"))? {
            return Err(OpenError(format!("{} is missing", state_dir.display())));
        }

        let resources = ResourceLimits::default();
        let medium = StorageMedium::Files;
        let store = Store::open(state_dir, self.families, REPAIR_CACHE_BYTES, resources, medium, OpenMode::MustExist);
        let state = store.and_then(|store| store.database().applied_state()).map_err(open_error("the state"))?;
        let salvage = Salvage::read(&self.dir.join("log"), position_after(state.last_log_id.as_ref()));
        Ok((state, salvage.map_err(open_error("the log"))?))
    }

    fn is_sole_node(&self, state: &AppliedState, salvage: &Salvage) -> bool {
        let is_alone = |membership: &Membership| membership.nodes().map(|(id, _)| *id).eq([self.node_id.0]);
        is_alone(state.membership.membership())
            && salvage.entries.iter().all(|entry| match &entry.payload {
                EntryPayload::Membership(membership) => is_alone(membership),
                EntryPayload::Blank | EntryPayload::Normal(_) => true,
            })
    }

    /// Returns the directory of the damaged files, if there were any.
    fn replace_log(&self, mut salvage: Salvage, applied: LogId) -> Result<Option<PathBuf>, OpenError> {
        // The vote must not be older than the newest entry.
        let newest = salvage.entries.last().map_or(applied, |entry| entry.log_id).leader_id;
        if salvage.vote.is_none_or(|vote| vote.leader_id < newest) {
            salvage.vote = Some(Vote::new(newest.term, newest.node_id));
        }

        let new_dir = self.dir.join("log.new");
        files::remove_if_exists(&new_dir)
            .and_then(|()| salvage.write(&new_dir, applied, LOG_FILE_BYTES_MAX))
            .and_then(|()| files::sync_and_rename(&new_dir, &self.dir.join("log.repaired")))
            .and_then(|()| finish_replacement(&self.dir))
            .map_err(|error| OpenError(format!("cannot write a new log in {}: {error}", self.dir.display())))
    }
}

/// Puts a repaired log in place, if there is one. Returns where the damaged files are now.
pub(crate) fn finish_replacement(dir: &Path) -> io::Result<Option<PathBuf>> {
    let repaired_dir = dir.join("log.repaired");
    if !repaired_dir.try_exists()? {
        return Ok(None);
    }

    let log_dir = dir.join("log");
    let mut damaged_files_dir = None;
    if log_dir.try_exists()? {
        damaged_files_dir = (1..u32::MAX).map(|n| dir.join(format!("log.damaged-{n}"))).find(|path| !path.exists());
        damaged_files_dir.iter().try_for_each(|target| files::sync_and_rename(&log_dir, target))?;
    }
    files::sync_and_rename(&repaired_dir, &log_dir)?;
    Ok(damaged_files_dir)
}

#[cfg(test)]
mod tests;
