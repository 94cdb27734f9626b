//! The features that the fleet simulation combines. Each submodule implements [`Feature`]: the actions that exercise
//! one product feature, and the checks of their results.

use super::{
    history::{History, ObjectWrite},
    plan::Step,
    scenario::Fleet,
};
use async_trait::async_trait;
use std::fmt;

mod accounts;
mod backup_store;
mod backups;
mod cells;
mod coding;
mod damage;
pub mod disasters;
mod disks;
pub mod endpoints;
mod health;
mod inline_cap;
mod kms;
mod large_cells;
mod leaks;
mod lifecycle;
mod locks;
mod moves;
mod nodes;
mod objects;
mod operator_revocations;
mod outages;
mod queues;
mod recovery;
mod replication;
mod revocations;
mod rewind;
mod root_keys;
mod sharing;
mod standbys;
mod upgrades;
mod webhooks;
mod workers;
mod written_off;

/// All features, in the order in which they are set up, settled and checked.
pub fn all() -> Vec<Box<dyn Feature>> {
    vec![
        Box::<root_keys::RootKeys>::default(),
        Box::new(cells::Cells),
        Box::new(accounts::Accounts),
        Box::new(large_cells::LargeCells),
        Box::new(written_off::WrittenOff),
        Box::new(operator_revocations::OperatorRevocations),
        Box::<recovery::Recoveries>::default(),
        Box::new(objects::Objects),
        Box::new(coding::Coding),
        Box::<queues::Queues>::default(),
        Box::<locks::Locks>::default(),
        Box::new(lifecycle::Lifecycle),
        Box::<kms::Kms>::default(),
        Box::new(replication::Replication),
        Box::new(moves::Moves),
        Box::new(standbys::Standbys),
        Box::new(endpoints::Endpoints),
        Box::<backup_store::BackupStore>::default(),
        Box::new(backups::Backups),
        Box::<revocations::Revocations>::default(),
        Box::<webhooks::Webhooks>::default(),
        Box::<rewind::Rewinds>::default(),
        Box::new(damage::Damage),
        Box::new(outages::Outages),
        Box::new(nodes::Nodes),
        Box::<disks::Disks>::default(),
        Box::new(inline_cap::InlineCap),
        Box::new(upgrades::Upgrades),
        Box::new(health::Health),
        Box::<sharing::Sharing>::default(),
        Box::new(leaks::Leaks),
        Box::new(coding::Replacement),
        Box::new(workers::Workers),
        Box::<disasters::Disasters>::default(),
    ]
}

/// Returns the features for the scenarios with a single cell. The remaining features are omitted, because the cell's
/// index format may be too old for them.
pub fn for_single_cell() -> Vec<Box<dyn Feature>> {
    vec![
        Box::<root_keys::RootKeys>::default(),
        Box::new(large_cells::LargeCells),
        Box::new(cells::Cells),
        Box::new(accounts::Accounts),
        Box::<disks::Disks>::default(),
        Box::new(health::Health),
    ]
}

/// The features that set up a disaster.
pub fn for_disaster() -> Vec<Box<dyn Feature>> {
    let store = backup_store::BackupStore::default();
    vec![
        Box::<root_keys::RootKeys>::default(),
        Box::new(cells::Cells),
        Box::new(accounts::Accounts),
        Box::new(objects::Objects),
        Box::new(disasters::Disasters(store.packs())),
        Box::new(store),
    ]
}

pub fn actions() -> Vec<Action> {
    all().iter().flat_map(|feature| feature.actions()).collect()
}

#[async_trait(?Send)]
pub trait Feature {
    fn actions(&self) -> Vec<Action> {
        Vec::new()
    }

    /// Scripted sequences that random steps would seldom produce. Each is a space-separated list of action names from
    /// any feature and pauses in milliseconds. Two out of three runs start with such a sequence.
    fn incidents(&self) -> &'static [&'static str] {
        &[]
    }

    /// Actions that this seed performs at random times, in addition to its other steps. This is for actions that are
    /// too slow for every run.
    fn extra_steps(&self, _seed: u64) -> Vec<&'static str> {
        Vec::new()
    }

    /// Counters that a full range of seeds must raise above zero. Otherwise a rule could hold only because it was never
    /// checked.
    fn required_counts(&self) -> &'static [&'static str] {
        &[]
    }

    async fn set_up(&self, _: &Fleet) {}

    /// Performs one of the feature's actions. Other actions run at the same time.
    async fn act(&self, _: &Fleet, _: Step) {}

    /// Follows the feature's runbook after the faults have ended. Returns an error that describes any unfinished work.
    /// It is called until no feature reports any.
    async fn settle(&self, _: &Fleet, _is_stuck: bool) -> Result<(), String> {
        Ok(())
    }

    /// Returns the effect that this feature's actions may have had on an acknowledged version by the time `_now`.
    fn version_outcome(&self, _: &History, _: &ObjectWrite, _now: u64) -> VersionOutcome {
        VersionOutcome::Kept
    }

    /// Checks the feature's own rules in a fleet that has settled.
    async fn check(&self, _: &Fleet) {}

    /// Runs after the last check, and so may destroy data.
    async fn tear_down(&self, _: &Fleet) {}
}

/// What may have happened to an acknowledged version. If features disagree, the variant that is declared later takes
/// precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VersionOutcome {
    Kept,
    /// A tenant, a lifecycle rule or a destructive command may have deleted the version.
    MayBeRemoved,
    Locked,
    /// The version may have been destroyed by a fault or command against which object lock does not protect.
    MayBeDestroyed,
}

impl VersionOutcome {
    pub fn only_if(self, condition: bool) -> Self {
        if condition { self } else { Self::Kept }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Actor {
    Tenant,
    Operator,
    Fault,
}

#[derive(Debug, Clone, Copy)]
pub struct Action {
    pub name: &'static str,
    pub actor: Actor,
    /// The relative probability of choosing the action. An action with a weight of 10 or more is in every run, and one
    /// with 0 is never chosen at random.
    pub weight: usize,
    pub is_prerequisite: bool,
    pub rewrites_objects: bool,
}

impl Actor {
    pub const fn action(self, name: &'static str, weight: usize) -> Action {
        Action { name, actor: self, weight, is_prerequisite: false, rewrites_objects: false }
    }
}

impl Action {
    /// Marks an action that other actions depend on, so it is usually also performed at the start of a run.
    pub fn mark_prerequisite(self) -> Self {
        Self { is_prerequisite: true, ..self }
    }

    /// Marks an action that may change which version of a key is current.
    pub fn mark_rewrites_objects(self) -> Self {
        Self { rewrites_objects: true, ..self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invariant {
    Readable = 1,
    Locked,
    StaysDeleted,
    Truthful,
    OneWriter,
    Settles,
    Health,
    Delivered,
    Caused,
    Space,
    Endpoints,
    Redundant,
    Placed,
    Coded,
    Resident,
    Recovered,
    StaysRevoked,
    Reported,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Readable => "every acknowledged version can be read",
            Self::Locked => "a locked version survives every command",
            Self::StaysDeleted => "nothing that was deleted comes back",
            Self::Truthful => "a command that succeeds did what it said",
            Self::OneWriter => "one cell accepts an account's writes",
            Self::Settles => "the fleet settles after the faults end",
            Self::Health => "health reports every risk",
            Self::Delivered => "every acknowledged message and event is delivered",
            Self::Caused => "messages and events match their requests",
            Self::Space => "shared data is stored once, and freed with its last reference",
            Self::Endpoints => "every cell endpoint leads to the account's cell",
            Self::Redundant => "every chunk gets all its copies back without a restart",
            Self::Placed => "replacements and upgrades move no chunks or votes between surviving nodes",
            Self::Coded => "every large blob ends up as shards on separate disks, without copies",
            Self::Resident => "an account's data passes only through its allowed regions",
            Self::Recovered => "exactly the objects whose bytes survive a disaster are recovered",
            Self::StaysRevoked => "a revocation holds while any record of it survives",
            Self::Reported => "a command or health reports every loss",
        };

        write!(f, "rule {} ({text})", *self as u8)
    }
}
