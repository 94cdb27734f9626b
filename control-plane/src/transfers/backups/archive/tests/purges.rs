//! The leader records purges in the target.

use super::{FLEET, Setup, account};
use crate::{
    directory::command::{Command, DisasterCommand, RecoveryStep},
    limits::backups::PURGE_REPEATED_AFTER,
    testing::World,
    transfers::backups::{command::BackupCommand, plan::target::Purges},
};
use bulkhead_model::{
    Epoch,
    tombstone::{Deleted, Tombstone},
};

#[tokio::test]
async fn a_chain_that_a_worker_adds_after_a_purge_is_marked_too() {
    let (setup, world, mut purges) = (Setup::new().await, World::start().await, Purges::default());
    let (archive, clock) = (setup.open().await, &world.cx.env.clock);
    world.propose(Command::Recover(RecoveryStep::Found { fleet: FLEET })).await;
    world.propose(BackupCommand::SetBackupTarget(setup.target.clone())).await;
    let tombstone = Tombstone { account: account(), what: Deleted::Account, epoch: Epoch(1) };
    world.propose(DisasterCommand::AddTombstones(vec![tombstone])).await;
    for key in ["before the purge", "late"] {
        setup.back_up(&archive, key).await.expect("backed up");
        purges.record(&world.cx).await.expect("recorded");
        assert!(archive.stored(account()).await.expect("listed").purged, "{key}");
        clock.set_wall(clock.wall().plus(PURGE_REPEATED_AFTER));
    }
}
