//! The features that the fleet simulation combines. Each submodule implements [`Feature`]: the actions that exercise
//! one product feature, and the checks of their results.

use super::{
    history::{History, ObjectWrite},
    run::Fleet,
    steps::Step,
};
use async_trait::async_trait;
use std::fmt;

mod accounts;
mod backup_store;
mod backups;
mod bucket_quotas;
mod cells;
mod chunk_damage;
mod coding;
mod declarations;
pub mod disasters;
mod disks;
pub mod endpoints;
mod erasures;
mod guests;
mod health;
pub mod imports;
mod inline_cap;
mod kms;
mod large_cells;
mod leaks;
mod lifecycle;
mod locks;
mod moves;
mod node_replacements;
mod objects;
mod operator_revocations;
mod outages;
mod queues;
mod recovery;
pub mod rekeys;
mod replication;
mod revocations;
mod rewind;
mod root_keys;
mod secrets;
mod sharing;
mod short_space;
mod standalone;
mod standbys;
pub mod timelines;
mod upgrades;
mod webhooks;
mod workers;
mod written_off_cells;

/// All features, in the order in which their methods are called.
pub fn all() -> Vec<Box<dyn Feature>> {
    vec![
        Box::<root_keys::RootKeys>::default(),
        Box::new(cells::Cells),
        Box::new(accounts::Accounts),
        Box::new(guests::Guests),
        Box::new(large_cells::LargeCells),
        Box::new(written_off_cells::WrittenOffCells),
        Box::new(operator_revocations::OperatorRevocations),
        Box::<recovery::Recoveries>::default(),
        Box::new(objects::Objects),
        Box::new(bucket_quotas::BucketQuotas),
        Box::new(coding::ErasureCoding),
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
        Box::<erasures::Erasures>::default(),
        Box::new(chunk_damage::ChunkDamage),
        Box::new(outages::Outages),
        Box::new(node_replacements::NodeReplacements),
        Box::<disks::Disks>::default(),
        Box::new(inline_cap::InlineBytesCap),
        Box::new(upgrades::Upgrades),
        Box::new(health::Health),
        Box::<sharing::DataSharing>::default(),
        Box::new(leaks::Leaks),
        Box::new(coding::CodedNodeReplacement),
        Box::new(workers::Workers),
        Box::<disasters::Disasters>::default(),
        Box::new(standalone::Standalone),
        Box::<imports::Imports>::default(),
        Box::new(secrets::SecretRotation),
        Box::<rekeys::Rekeys>::default(),
        Box::new(declarations::Declarations),
        Box::new(timelines::Timelines),
        Box::new(short_space::ShortSpace),
    ]
}

/// Returns the features for the scenarios with a single large cell. The remaining features are omitted, because the
/// cell's index format may be too old for them.
pub fn for_single_large_cell() -> Vec<Box<dyn Feature>> {
    vec![
        Box::<root_keys::RootKeys>::default(),
        Box::new(large_cells::LargeCells),
        Box::new(cells::Cells),
        Box::new(accounts::Accounts),
        Box::<disks::Disks>::default(),
        Box::new(health::Health),
    ]
}

/// Returns the features that prepare the fleet for the disaster scenario.
pub fn for_disaster_scenario() -> Vec<Box<dyn Feature>> {
    let store = backup_store::BackupStore::default();
    vec![
        Box::<root_keys::RootKeys>::default(),
        Box::new(cells::Cells),
        Box::new(accounts::Accounts),
        Box::new(objects::Objects),
        Box::new(disasters::Disasters(store.pack_files())),
        Box::new(store),
    ]
}

/// Returns the features for the scenario in which disk space is short.
pub fn for_short_space_scenario() -> Vec<Box<dyn Feature>> {
    vec![
        Box::new(cells::Cells),
        Box::new(accounts::Accounts),
        Box::new(objects::Objects),
        Box::<backup_store::BackupStore>::default(),
        Box::<rewind::Rewinds>::default(),
        Box::new(short_space::ShortSpace),
    ]
}

/// Returns the features for the scenario with a standalone cell.
pub fn for_standalone_scenario() -> Vec<Box<dyn Feature>> {
    vec![
        Box::new(cells::Cells),
        Box::new(standalone::Standalone),
        Box::new(accounts::Accounts),
        Box::new(objects::Objects),
        Box::new(bucket_quotas::BucketQuotas),
        Box::new(moves::Moves),
        Box::new(health::Health),
        Box::new(leaks::Leaks),
    ]
}

/// Returns the features that prepare the fleet for a run with snapshots, copies and wrong clocks.
pub fn for_timelines() -> Vec<Box<dyn Feature>> {
    vec![
        Box::new(cells::Cells),
        Box::new(standalone::Standalone),
        Box::new(accounts::Accounts),
        Box::<backup_store::BackupStore>::default(),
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
    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &[]
    }

    /// The names of actions that this seed performs at random times, in addition to its other steps. This is for
    /// actions that are too slow for every run.
    fn extra_actions(&self, _seed: u64) -> Vec<&'static str> {
        Vec::new()
    }

    /// The counters that must be above zero after enough seeds have run to include every scripted scenario. Otherwise
    /// an invariant could hold only because it was never checked.
    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[]
    }

    async fn set_up(&self, _: &Fleet) {}

    /// Performs one of the feature's actions. Other actions run at the same time.
    async fn perform_action(&self, _: &Fleet, _: Step) {}

    /// Takes the steps that an operator would take after the faults have ended. Returns an error that describes any
    /// unfinished work. It is called in rounds until no feature reports unfinished work. `_is_stuck` is set once
    /// several rounds have left work unfinished.
    async fn follow_runbook(&self, _: &Fleet, _is_stuck: bool) -> Result<(), String> {
        Ok(())
    }

    /// Returns whether an acknowledged version must still exist at the time `_now`, as far as this feature's actions
    /// are concerned.
    fn version_expectation(&self, _: &History, _: &ObjectWrite, _now: u64) -> VersionExpectation {
        VersionExpectation::MustExist
    }

    /// Checks the feature's own invariants after the faults have ended and all operations have finished.
    async fn check_invariants(&self, _: &Fleet) {}

    /// Runs after all other checks, and so may destroy data.
    async fn run_destructive_checks(&self, _: &Fleet) {}
}

/// What may have happened to an acknowledged version: it must still exist, it may have been deleted, it is protected by
/// object lock, or it may have been destroyed. If features disagree, the variant that is declared later takes
/// precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VersionExpectation {
    MustExist,
    /// A tenant, a lifecycle rule or a destructive command may have deleted the version.
    MayBeRemoved,
    Locked,
    /// The version may have been destroyed by a fault or command against which object lock does not protect.
    MayBeDestroyed,
}

impl VersionExpectation {
    /// Returns this expectation if `condition` is true, and otherwise [`Self::MustExist`].
    pub fn if_true_else_must_exist(self, condition: bool) -> Self {
        if condition { self } else { Self::MustExist }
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
    /// The relative probability of choosing the action. An action with a weight of 10 or more is enabled in every run,
    /// and one with a weight of 0 is never chosen at random.
    pub weight: usize,
    pub is_prerequisite: bool,
    pub changes_current_version: bool,
}

impl Actor {
    pub const fn action(self, name: &'static str, weight: usize) -> Action {
        Action { name, actor: self, weight, is_prerequisite: false, changes_current_version: false }
    }
}

impl Action {
    /// Marks an action that other actions depend on, so it is usually also performed at the start of a run.
    pub fn mark_prerequisite(self) -> Self {
        Self { is_prerequisite: true, ..self }
    }

    /// Marks an action that may change which version of a key is current.
    pub fn mark_changes_current_version(self) -> Self {
        Self { changes_current_version: true, ..self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invariant {
    WritesReadable = 1,
    LockedVersionsSurvive,
    DeletedStaysDeleted,
    CommandsReportAccurately,
    SingleWritableCell,
    OperationsFinish,
    HealthReportsRisks,
    MessagesDelivered,
    MessagesMatchRequests,
    SharedDataStoredOnce,
    EndpointsReachAccount,
    RedundancyRestored,
    PlacementStable,
    LargeBlobsErasureCoded,
    DataResidency,
    SurvivingObjectsRecovered,
    RevokedStaysRevoked,
    LossesReported,
    ImportsPreserved,
    BackupsRestorable,
    NothingExpiresEarly,
    OriginalIgnoresCopy,
    OlderCopyReported,
    ClockRecovers,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::WritesReadable => "every acknowledged version can be read",
            Self::LockedVersionsSurvive => "a locked version survives every command",
            Self::DeletedStaysDeleted => "nothing that was deleted comes back",
            Self::CommandsReportAccurately => "a command that succeeds did what it said",
            Self::SingleWritableCell => "one cell accepts an account's writes",
            Self::OperationsFinish => "the fleet settles after the faults end",
            Self::HealthReportsRisks => "health reports every risk",
            Self::MessagesDelivered => "every acknowledged message and event is delivered",
            Self::MessagesMatchRequests => "messages and events match their requests",
            Self::SharedDataStoredOnce => "shared data is stored once, and freed with its last reference",
            Self::EndpointsReachAccount => "every cell endpoint leads to the account's cell",
            Self::RedundancyRestored => "every chunk gets all its copies back without a restart",
            Self::PlacementStable => "replacements and upgrades move no chunks or votes between surviving nodes",
            Self::LargeBlobsErasureCoded => "every large blob ends up as shards on separate disks, without copies",
            Self::DataResidency => "an account's data passes only through its allowed regions",
            Self::SurvivingObjectsRecovered => "exactly the objects whose bytes survive a disaster are recovered",
            Self::RevokedStaysRevoked => "a revocation holds while any record of it survives",
            Self::LossesReported => "a command or health reports every loss",
            Self::ImportsPreserved => "only the importer changes an open bucket, and its versions keep their identity",
            Self::BackupsRestorable => "every successful backup restores what the account had",
            Self::NothingExpiresEarly => "no lock opens and nothing expires before its true time",
            Self::OriginalIgnoresCopy => "an original keeps backing up, and applies nothing from a copy",
            Self::OlderCopyReported => "an older copy is reported, and writes nothing to the backup target",
            Self::ClockRecovers => "when the clock returns, everything works without an operator",
        };

        write!(f, "rule {} ({text})", *self as u8)
    }
}
