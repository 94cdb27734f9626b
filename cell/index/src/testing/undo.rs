//! Drives the undo log and rewinds in a [`World`].

use super::{World, account};
use crate::{
    command::{Command, Outcome},
    keys,
    rewind::{self, Position, Rewind, RewindCommand, Target, Work},
    undo::{self, UndoCommand, UndoSize},
};
use bulkhead_model::{ClaimId, Timestamp, api::cell::Effect};
use std::time::Duration;

pub fn size(world: &World, n: u64) -> UndoSize {
    keys::undo::log(account(n)).get(&world.store).expect("memory").unwrap_or_default().size
}

/// Lets time pass, and returns a moment after all that has happened.
pub fn moment(world: &mut World) -> Timestamp {
    let now = world.time.max(world.view().time().expect("memory"));
    world.time = now.plus(SECOND);
    now
}

pub const SECOND: Duration = Duration::from_secs(1);

/// Does what the job does, until nothing is due.
pub fn forget(world: &mut World, limit: Option<UndoSize>) {
    for _ in 0..100 {
        let commands = undo::due(&world.store, world.time, limit, 1).expect("memory");
        if commands.is_empty() {
            return;
        }
        commands.into_iter().for_each(|command| drop(world.must(Command::Undo(command))));
    }
    panic!("forgetting does not end");
}

pub const DAY: Duration = Duration::from_secs(24 * 3600);

pub fn whole(at: Timestamp) -> Target {
    Target { at, bucket: None, prefix: None }
}

pub fn go_back(world: &mut World, target: Target) -> Rewind {
    begin(world, target).expect("within the window");
    finish(world)
}

/// Does what the job does, and repeats every command.
pub fn finish(world: &mut World) -> Rewind {
    finish_with_taken_names(world, |_| false)
}

/// Like [`finish`], but the control plane refuses the bucket names for which `is_taken` returns true.
pub fn finish_with_taken_names(world: &mut World, is_taken: impl Fn(&str) -> bool) -> Rewind {
    for claim in 1_000..2_000 {
        let known = last(world).expect("it has begun");
        let Rewind { id, step, target, position, ended: None, .. } = &known else { return known };
        let rewind::Planned { mut page, effects } =
            rewind::plan(&world.store, account(1), target, position).expect("memory");
        if let (Work::Bucket { claim: wanted, name }, [Effect::BringBack]) = (&mut page.work, &effects[..]) {
            if is_taken(name) {
                page.next = Position::after_bucket(name);
                page.work = Work::Fail(format!("bucket {name}: the name is taken"));
            } else {
                *wanted = Some(ClaimId(claim + 1_000 * u64::from(*id)));
            }
        }
        let command = Command::Undo(UndoCommand::Rewind { account: account(1), id: *id, step: *step, page });
        world.must(command.clone());
        world.must(command);
    }
    panic!("the restore does not end")
}

pub fn last(world: &World) -> Option<Rewind> {
    keys::undo::rewind(account(1)).get(&world.store).expect("memory")
}

pub fn begin(world: &mut World, target: Target) -> Outcome {
    let id = last(world).map_or(0, |last| last.id + 1);
    let day_ms = 86_400_000;
    let managed_key = Some(super::named_keys::key(1).id);
    world.run(Command::Rewind(RewindCommand::Begin { account: account(1), id, target, day_ms, managed_key }))
}

pub fn logged(mut world: World) -> World {
    world.must(Command::Undo(UndoCommand::SetDefault { days: 7, settings: 1 }));
    world
}
