//! Tests of how a fleet tells whether it is the original or a copy. The fixture's repository plays the other copy.

use super::{
    apply::change_claims,
    command::{BackupCommand, ClaimChange},
    plan::{
        claims::{self, Purpose},
        older_copy,
    },
    tests::fixture_with_backup_target,
};
use crate::{
    context::target_claims::TargetClaimState,
    directory::{
        command::{Command, RecoveryStep},
        read,
        record::target_claims::{MissedPeriod, TargetClaims, TargetRole},
    },
    limits::backups::{KNOWN_CLAIMS_MAX, PAUSE_TOLERANCE},
    machine::tests::{account_id, key_id},
    testing::ControlPlaneFixture,
};
use bulkhead_model::{
    ClaimId, Timestamp,
    api::control_plane::AccountState,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_worker::{
    backups::repository::{BackupError, BackupRepository, ClaimKind, TargetClaim, TargetClaimId},
    limits::backups::CLAIMS_KEPT,
};
use std::{fs, path::Path, time::Duration};

struct TwoCopies {
    fleet: ControlPlaneFixture,
    own: BackupRepository,
    other: BackupRepository,
}

impl TwoCopies {
    async fn start() -> Self {
        let (fleet, other) = Box::pin(fixture_with_backup_target()).await;
        let own = BackupRepository::open(other.target.clone(), &fleet.cx.env).await.expect("usable");
        let mut copies = Self { fleet, own, other };
        copies.claim(Purpose::Start).await.expect("the fleet owns the target");
        copies
    }

    async fn claim(&mut self, purpose: Purpose) -> Result<(), BackupError> {
        Box::pin(claims::claim(&self.fleet.cx, &mut self.own, purpose)).await
    }

    async fn newest(&self) -> TargetClaim {
        self.other.newest_claim().await.expect("readable").1.expect("claimed")
    }

    async fn other_claims(&mut self, kind: ClaimKind, time_ahead: Duration) -> u32 {
        let number = self.newest().await.id.number + 1;
        let id = TargetClaimId { number, at: self.fleet.cx.env.clock.wall_time().plus(time_ahead), random: 0 };
        assert!(self.other.add_claim(TargetClaim { id, kind, is_provisional: false }).await.expect("writable"));
        number
    }

    fn restart(&mut self) {
        self.fleet.cx.target_claims = TargetClaimState::default();
    }

    async fn assert_yields(&mut self, role: TargetRole) {
        let newest = self.newest().await;
        assert!(matches!(self.claim(Purpose::Write).await, Err(BackupError::NotOwner(_))));
        assert_eq!(claims::load(&self.fleet.cx).await.expect("readable").role, role);
        assert_eq!(self.newest().await, newest);
    }
}

#[tokio::test]
async fn running_original_disowns_a_copy_that_started_on_its_claim() {
    let mut copies = TwoCopies::start().await;
    let first = copies.other_claims(ClaimKind::Start, Duration::ZERO).await;
    // Backing up many accounts prunes the original's claim, and the copy may also restart.
    for _ in 0..CLAIMS_KEPT + 2 {
        copies.other_claims(ClaimKind::Write, Duration::ZERO).await;
    }
    let last = copies.other_claims(ClaimKind::Start, Duration::ZERO).await;

    copies.claim(Purpose::Check).await.expect("still the original");
    assert_eq!(copies.newest().await.kind, ClaimKind::Disown(first));
    assert_eq!(copies.own.is_disowned(Some(last)).await, Ok(true));
    assert_eq!(copies.own.is_disowned(Some(first - 1)).await, Ok(false));
}

#[tokio::test]
async fn server_that_was_stopped_or_paused_cannot_tell_that_it_is_the_original() {
    for was_stopped in [true, false] {
        let mut copies = TwoCopies::start().await;
        copies.other_claims(ClaimKind::Start, Duration::ZERO).await;
        if was_stopped {
            copies.restart();
        } else {
            copies.fleet.advance_clock(Duration::from_hours(1));
        }
        copies.assert_yields(TargetRole::OlderCopy).await;
    }
}

#[tokio::test]
async fn running_server_yields_to_its_own_future_and_to_a_take_over() {
    for (kind, time_ahead) in [
        (ClaimKind::Write, Duration::ZERO),
        (ClaimKind::Start, PAUSE_TOLERANCE * 2),
        (ClaimKind::TakeOver, Duration::ZERO),
        (ClaimKind::Disown(1), Duration::ZERO),
    ] {
        let mut copies = TwoCopies::start().await;
        copies.other_claims(kind, time_ahead).await;
        copies.assert_yields(TargetRole::OlderCopy).await;
    }
}

#[tokio::test]
async fn restart_is_no_copy_even_if_the_target_has_lost_claims() {
    let mut copies = TwoCopies::start().await;
    for _ in 0..KNOWN_CLAIMS_MAX + 4 {
        copies.claim(Purpose::Write).await.expect("claimed");
    }
    for number in 3..=copies.newest().await.id.number {
        let file = Path::new(&copies.own.target.location).join(format!("owners/{number:08}.json"));
        fs::remove_file(file).expect("removable");
    }

    copies.restart();
    copies.claim(Purpose::Start).await.expect("claimed");
    let newest = copies.newest().await;
    assert_eq!((newest.id.number, newest.kind), (3, ClaimKind::Start));
}

#[test]
fn failed_attempts_never_displace_the_claim_that_is_in_the_target() {
    let id = |number, random| TargetClaimId { number, at: Timestamp(1), random };
    let claims = (0..2 * KNOWN_CLAIMS_MAX as u64).fold(TargetClaims::default(), |claims, attempt| {
        let change =
            ClaimChange::Announce { location: "/target".into(), parent: Some(id(1, 0)), claim: id(2, attempt) };
        change_claims(claims, change)
    });

    assert!(claims.is_known(id(1, 0)));
    assert_eq!(claims.ids().count(), KNOWN_CLAIMS_MAX);
}

#[tokio::test]
async fn recovered_directory_takes_the_target_back_unless_it_may_be_a_copy_of_a_running_server() {
    for is_server in [false, true] {
        let mut copies = TwoCopies::start().await;
        copies.other_claims(ClaimKind::Write, Duration::ZERO).await;
        copies.fleet.cx.target_claims = TargetClaimState::open(copies.fleet.temp_dir.path(), is_server);
        copies.fleet.propose(Command::Recover(RecoveryStep::MarkOutOfDate)).await;
        copies.fleet.propose(Command::Recover(RecoveryStep::FinishComparison { last_claim: ClaimId(0) })).await;

        if is_server {
            copies.assert_yields(TargetRole::OlderCopy).await;
        } else {
            copies.claim(Purpose::Start).await.expect("the original");
            assert_eq!(copies.newest().await.kind, ClaimKind::Recovery);
        }
    }
}

#[tokio::test]
async fn account_is_suspended_while_its_revocations_are_unreadable() {
    use AccountState::{Active, Suspended};

    for (revocation, is_resumed_by_hand, expected) in [
        (Restriction::DeletedKey(key_id(9)), false, [Suspended, Active]),
        (Restriction::Suspension, false, [Suspended, Suspended]),
        (Restriction::DeletedKey(key_id(9)), true, [Active, Active]),
    ] {
        let (fleet, repository) = Box::pin(fixture_with_backup_target()).await;
        let account = account_id(0);
        fleet.propose(Command::ActivateAccount { account, key: key_id(0) }).await;
        let until = fleet.cx.env.clock.wall_time();
        let catch_up = async || {
            let period = Some(MissedPeriod { since: until, until });
            Box::pin(older_copy::catch_up(&fleet.cx, &repository, account, period)).await.expect("reachable")
        };
        let state =
            || read::account(&fleet.cx.directory.local_view(), account).expect("readable").expect("exists").state;

        let chain = Path::new(&repository.target.location).join(format!("{account}/1-a"));
        fs::create_dir_all(&chain).expect("writable");
        fs::write(chain.join("00000000.restrictions"), "damaged").expect("writable");

        assert_eq!((catch_up().await, state()), (false, Suspended));
        if is_resumed_by_hand {
            fleet.propose(Command::SetAccountState { account, to: Active }).await;
        }
        assert_eq!((catch_up().await, state()), (false, expected[0]));

        let mut restrictions = Restrictions::default();
        restrictions.impose(revocation, Timestamp(1));
        repository.save_restrictions(account, "1-a", &restrictions).await.expect("saved");
        assert_eq!((catch_up().await, state()), (true, expected[1]));
    }
}

#[tokio::test]
async fn detached_fleet_writes_nothing_until_it_takes_over() {
    let mut copies = TwoCopies::start().await;
    copies.fleet.propose(BackupCommand::StartBackups { accounts: vec![account_id(0)] }).await;
    older_copy::detach(&copies.fleet.cx).await.expect("detached");
    copies.assert_yields(TargetRole::Detached).await;
    copies.other_claims(ClaimKind::Write, Duration::ZERO).await;

    Box::pin(older_copy::take_over(&copies.fleet.cx, &mut copies.own)).await.expect("taken over");
    copies.claim(Purpose::Write).await.expect("the real one");
    assert!(matches!(copies.other.remove_account(account_id(0)).await, Err(BackupError::NotOwner(_))));
    let record = super::read::backup(&copies.fleet.cx.directory.local_view(), account_id(0)).expect("readable");
    assert!(record.expect("backed up").is_unusable, "the next backup starts a new chain");
}
