//! `apply`: what each command does to the index. Pure: no clock, no randomness, no I/O, so every replica does the same.
//!
//! This file has the order of the steps, and each subject has its own file. A command takes effect as a whole or is refused as a whole. A
//! refusal changes no data; it is only recorded, for repeated requests.

mod accounts;
mod blobs;
mod buckets;
mod cell_recovery;
pub mod checksum;
mod claims;
mod coding;
mod complete;
pub mod condition;
mod copies;
mod discard;
mod draft;
mod dropped;
mod encryption;
mod epochs;
mod events;
mod expire;
mod feeds;
mod garbage;
mod identities;
mod import;
mod inline;
mod listeners;
mod locks;
mod metering;
mod moves;
mod objects;
mod pending;
mod queues;
mod relocation;
mod replays;
mod replicas;
mod restrictions;
mod rewind;
mod savings;
pub mod shares;
mod sharing;
mod ticks;
mod timers;
mod tombstones;
mod undo;
mod undo_transfer;
mod uploads;
mod usage;
mod write;

use super::{
    bookkeeping::OwnFleet,
    command::{Command, Done, Envelope, Outcome, Refusal},
    encryption::KeyCommand,
    format,
    keys::{self, FAMILIES},
    metering::MeterCommand,
    record::Upload,
    residence::NOT_SERVED,
};
use crate::replication::ReplicationCommand;
use bulkhead_model::{AccountId, Epoch, FleetId, RequestId, blueprint::Capacity, erasure::Erasure};
use bulkhead_replica::{Applied, Family, Machine, Reader, StoreError};
use draft::Draft;
use restrictions::track::Source;

/// The index of a cell as a state machine.
#[derive(Debug, Clone)]
pub struct Index {
    capacity: Capacity,
    erasure: Option<Erasure>,
}

/// Why a decision ended early.
#[derive(Debug)]
enum Stop {
    /// The command is refused: an outcome like any other.
    Refused(Refusal),
    /// The store cannot be read: the node must stop.
    Store(StoreError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<format::FormatError> for Stop {
    fn from(error: format::FormatError) -> Self {
        Self::Store(error.into())
    }
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

type Decision<T = Done> = Result<T, Stop>;

impl Index {
    /// An index that refuses growth beyond `capacity`, which must be the same on every node of the cell.
    pub fn new(capacity: Capacity) -> Self {
        Self { capacity, erasure: None }
    }

    /// Queues blobs for erasure coding. The value must be the same on every node, from the cell's first command on.
    #[must_use]
    pub fn with_erasure(self, erasure: Option<Erasure>) -> Self {
        Self { erasure, ..self }
    }

    fn run(&self, version: u8, view: &dyn Reader, envelope: Envelope) -> Result<Applied, StoreError> {
        if let Some(outcome) = replays::recorded(view, envelope.request)? {
            return Ok(Applied { mutations: Vec::new(), outcome: format::encode(&outcome).into() });
        }
        let mut cell = keys::meta::cell().get(view)?.unwrap_or_default();
        cell.time = cell.time.max(envelope.time);
        let expiring = replays::expired_at_most(&envelope.command);
        let mut draft = Draft::new(view, cell.clone(), &self.capacity);
        draft.cell_format = version;
        draft.cause = envelope.cause;
        draft.erasure = self.erasure;
        draft.is_time_stale = envelope.time.0 == 0;
        let outcome: Outcome = match decide(&mut draft, &envelope.request, envelope.routed, envelope.command) {
            Ok(done) => Ok(done),
            Err(Stop::Refused(refusal)) => {
                draft = Draft::new(view, cell, &self.capacity);
                Err(refusal)
            }
            Err(Stop::Store(error)) => return Err(error),
        };
        replays::record(&mut draft, envelope.request, &outcome);
        replays::expire(&mut draft, expiring)?;
        dropped::clear_some(&mut draft)?;
        savings::count(&mut draft)?;
        sharing::forget_deleted(&mut draft)?;
        pending::index(&mut draft)?;
        metering::count_versions(&mut draft)?;
        feeds::record(&mut draft)?;
        inline::count(&mut draft)?;
        coding::track(&mut draft, self.erasure)?;
        Ok(Applied { mutations: draft.into_mutations(), outcome: format::encode(&outcome).into() })
    }
}

impl Machine for Index {
    fn families(&self) -> &'static [Family] {
        &FAMILIES
    }

    fn newest_format(&self) -> u8 {
        format::NEWEST
    }

    fn allows_large_commands(&self, format: u8) -> bool {
        format >= format::V14
    }

    fn allows_slots(&self, format: u8) -> bool {
        format >= format::V14
    }

    fn is_on_trial(&self) -> bool {
        bulkhead_service::build::is_on_trial()
    }

    fn apply(&self, view: &dyn Reader, command: &[u8]) -> Result<Applied, StoreError> {
        self.apply_at_version(format::NEWEST, view, command)
    }

    fn apply_at_version(&self, version: u8, view: &dyn Reader, command: &[u8]) -> Result<Applied, StoreError> {
        self.run(version, view, format::decode(command)?)
    }
}

fn decide(
    draft: &mut Draft<'_>,
    request: &Option<RequestId>,
    routed: Option<(AccountId, Epoch)>,
    command: Command,
) -> Decision {
    check_route(draft, routed)?;
    replays::check_room(draft, request.as_ref())?;
    // Each cell wraps keys and deletes old usage by itself, also in copies.
    let may_change_copies = matches!(
        command,
        Command::Move(_)
            | Command::Recovery(_)
            | Command::Key(KeyCommand::Rewrap(_))
            | Command::Meter(MeterCommand::Expire { .. })
    );
    // None changes what a rewind brings back. A record of an old object would keep its plain bytes.
    let has_no_undo = matches!(
        command,
        Command::Move(_)
            | Command::Recovery(_)
            | Command::Transition { .. }
            | Command::EncryptObject(_)
            | Command::Pack(_)
            | Command::Resend(..)
            | Command::Replica(ReplicationCommand::Settle { .. })
    );
    let is_lifecycle = matches!(command, Command::Expire { .. });
    let source = Source::of(&command);
    let done = execute(draft, command)?;
    restrictions::track::run(draft, source)?;
    if !may_change_copies && source != Source::Directory {
        moves::check_writes(draft)?;
    }
    if !has_no_undo && source != Source::Directory {
        undo::record(draft)?;
    }
    events::publish(draft, is_lifecycle)?;
    Ok(done)
}

fn execute(draft: &mut Draft<'_>, command: Command) -> Decision {
    match command {
        Command::SetAccount(whole) => accounts::set(draft, &whole),
        Command::PutAccount { account, record } => accounts::put(draft, account, &record),
        Command::DeleteAccount { account } => tombstones::delete_account(draft, account),
        Command::PutLimits { account, limits } => accounts::put_limits(draft, account, &limits),
        Command::PutSettings { account, settings } => accounts::put_settings(draft, account, &settings),
        Command::PutCredential { key, credential } => accounts::put_credential(draft, &key, &credential),
        Command::DeleteCredential { key, account } => accounts::delete_credential(draft, &key, account),
        Command::OpenEpoch { node } => epochs::open(draft, node),
        Command::CreateBucket { name, owner, claim, location, changes } => {
            let done = buckets::create(draft, name.clone(), owner, claim, location, changes)?;
            restrictions::protections::track_creation(draft, &name).map(|()| done)
        }
        Command::ChangeBucket { bucket, change } => restrictions::protections::change_bucket(draft, bucket, change),
        Command::DeleteBucket { bucket, name } => buckets::delete(draft, bucket, &name),
        Command::SettleClaim { name, claim } => claims::settle(draft, &name, claim),
        Command::OutboxDone { sequence } => Ok(claims::message_done(draft, sequence)),
        Command::PutObject(put) => objects::put(draft, put, None, None),
        Command::Share(command) => sharing::run(draft, command),
        Command::Coding(command) => coding::run(draft, command),
        Command::Pack(command) => relocation::run(draft, command),
        Command::DeleteObjects { bucket, objects, bypass } => objects::delete(draft, bucket, objects, bypass),
        Command::ChangeObject { bucket, key, version, change } => {
            write::change_marks(draft, write::At { bucket, key: &key }, version, change)
        }
        Command::CreateUpload { bucket, key, upload, headers, checksum, marks, encryption } => {
            let record = Upload { initiated: draft.time(), headers, checksum, marks, encryption, weight: 0 };
            uploads::create(draft, uploads::At { bucket, key: &key, upload }, &record)
        }
        Command::PutPart { bucket, key, upload, number, part } => {
            uploads::put_part(draft, uploads::At { bucket, key: &key, upload }, number, part, None)
        }
        Command::CompleteUpload(complete) => complete::run(draft, &complete),
        Command::AbortUpload { bucket, key, upload } => {
            uploads::abort(draft, uploads::At { bucket, key: &key, upload })
        }
        Command::Tick { after } => {
            feeds::expire(draft)?;
            listeners::expire(draft)?;
            Ok(ticks::tick(draft, after))
        }
        Command::RotateEpoch { node, to, keep } => epochs::rotate(draft, node, to, &keep),
        Command::ExpireGarbage { rows } => garbage::expire(draft, &rows),
        Command::CloseEpochs { epochs } => Ok(epochs::close(draft, &epochs)),
        Command::SetBallast { ballast } => usage::set_ballast(draft, ballast),
        Command::Transition { bucket, revision, items } => write::transitions::run(draft, bucket, revision, &items),
        Command::Expire { bucket, revision, items } => expire::run(draft, bucket, revision, items),
        Command::ChangeIdentities { account, revision, changes } => {
            identities::change(draft, account, revision, changes)
        }
        Command::NoteKeyUses { uses } => identities::note_uses(draft, uses),
        Command::JoinFleet { fleet } => join_fleet(draft, fleet),
        Command::PutFleetNotes(text) => Ok(tombstones::put_notes(draft, text)),
        Command::ReportLifecycle { pass, done } => expire::report(draft, &pass, done),
        Command::Feed(command) => feeds::run(draft, command),
        Command::Move(command) => moves::run(draft, command),
        Command::Recovery(command) => cell_recovery::run(draft, command),
        Command::Restrict(account, command) => restrictions::run(draft, account, command),
        Command::Undo(command) => undo::run(draft, command),
        Command::Replica(command) => replicas::run(draft, command),
        Command::Resend(account, command) => replicas::resend(draft, account, command),
        Command::Rewind(command) => rewind::run(draft, command),
        Command::Queue(account, command) => queues::run(draft, account, command),
        Command::Listen { account, bucket, id, command } => listeners::run(draft, (account, &bucket), id, command),
        Command::Meter(command) => metering::run(draft, command),
        Command::Key(command) => encryption::run(draft, command),
        Command::EncryptObject(command) => encryption::encrypt(draft, *command),
    }
}

/// Refuses commands from a router with a stale table before anything is written. An account that the cell does not serve has epoch 0.
fn check_route(draft: &Draft<'_>, routed: Option<(AccountId, Epoch)>) -> Decision<()> {
    let Some((account, believed)) = routed else { return Ok(()) };
    let current = draft.get(&keys::accounts::record(account))?.map_or(NOT_SERVED, |record| record.epoch);
    if current == believed { Ok(()) } else { Err(Refusal::Moved { current }.into()) }
}

/// Makes the cell a member of `fleet`, unless it belongs to another: its accounts are that fleet's.
fn join_fleet(draft: &mut Draft<'_>, fleet: FleetId) -> Decision {
    match draft.get(&keys::meta::fleet())? {
        Some(OwnFleet(own)) if own != fleet => Err(Refusal::OtherFleet { fleet: own }.into()),
        Some(_) => Ok(Done::Ok),
        None => {
            draft.put(keys::meta::fleet(), &OwnFleet(fleet));
            Ok(Done::Ok)
        }
    }
}
