//! Tests that faults are injected only into a node that has a permit, and that a permit is granted only where that is
//! allowed.

use super::*;
use tempfile::TempDir;

struct Fixture {
    dir: TempDir,
    clock: Clock,
}

impl Fixture {
    fn new() -> Self {
        Self { dir: TempDir::new().expect("a directory"), clock: Clock::manual(Timestamp(1_000_000)) }
    }

    fn injector(&self, allows_test_faults: bool) -> FaultInjector {
        FaultInjector::open(self.dir.path(), allows_test_faults, self.clock.clone())
    }
}

fn permit(purpose: FaultPermitPurpose, seconds: u64) -> FaultPermit {
    FaultPermit { purpose, seconds }
}

fn harmless_fault() -> Fault {
    Fault::FillDisk { leave_bytes: u64::MAX }
}

#[test]
fn node_without_permit_rejects_every_fault() {
    let injector = Fixture::new().injector(true);
    for fault in [
        Fault::Kill,
        Fault::Pause { ms: 1 },
        Fault::SlowDisk { ms: 1 },
        Fault::Partition { from: Vec::new() },
        Fault::Corrupt { bits: 1, seed: 1 },
        harmless_fault(),
        Fault::ClockJump { ms: 1 },
        Fault::DropChunks { drop: true },
        Fault::UnfairQueue { unfair: true },
        Fault::ClearAll,
    ] {
        assert!(matches!(injector.inject(&fault, &[]), Err(FaultError::InjectionNotEnabled)), "{fault:?}");
    }
}

#[test]
fn certification_permit_requires_empty_cell_unless_renewed() {
    let fixture = Fixture::new();
    let injector = fixture.injector(false);
    assert!(matches!(
        injector.grant_permit(permit(FaultPermitPurpose::Certify, 60), 1),
        Err(FaultError::HasBuckets { buckets: 1 })
    ));
    assert!(matches!(
        injector.grant_permit(permit(FaultPermitPurpose::Test, 60), 0),
        Err(FaultError::TestFaultsNotAllowed)
    ));
    injector
        .grant_permit(permit(FaultPermitPurpose::Certify, 60), 0)
        .expect("an empty cell accepts a certification permit");
    assert!(injector.is_certifying());
    injector
        .grant_permit(permit(FaultPermitPurpose::Certify, 90), 3)
        .expect("the permit can be renewed after certification has created buckets");
    injector.inject(&harmless_fault(), &[]).expect("the node has a permit");
}

#[test]
fn permit_survives_restart_and_expires_on_time() {
    let fixture = Fixture::new();
    let injector = fixture.injector(true);
    injector.grant_permit(permit(FaultPermitPurpose::Test, 60), 7).expect("allowed");
    assert!(!injector.is_certifying());

    let reopened = fixture.injector(true);
    assert_eq!(reopened.permitted_purpose(), Some(FaultPermitPurpose::Test));
    fixture.clock.set_manual_time(Timestamp(1_000_000 + 60_000));
    assert_eq!(reopened.permitted_purpose(), None);
    assert!(matches!(reopened.inject(&harmless_fault(), &[]), Err(FaultError::InjectionNotEnabled)));
    assert_eq!(fixture.injector(true).permitted_purpose(), None);
    for seconds in [0, FAULT_PERMIT_SECONDS_MAX + 1] {
        assert!(matches!(
            injector.grant_permit(permit(FaultPermitPurpose::Test, seconds), 0),
            Err(FaultError::InvalidDuration(_))
        ));
    }
}

#[test]
fn revoking_permit_removes_disk_filler_file() {
    let fixture = Fixture::new();
    let injector = fixture.injector(true);
    injector.grant_permit(permit(FaultPermitPurpose::Test, 60), 0).expect("allowed");
    std::fs::write(filler_path(fixture.dir.path()), b"ballast").expect("written");
    assert_eq!(injector.status().filled_bytes, 7);
    injector.revoke_permit();
    assert_eq!((injector.status().filled_bytes, injector.status().purpose), (0, None));
}

#[test]
fn corruption_flips_at_most_the_requested_bits() {
    let fixture = Fixture::new();
    let chunks_dir = fixture.dir.path().join("chunks");
    std::fs::create_dir(&chunks_dir).expect("the directory is created");
    std::fs::write(chunks_dir.join("a"), [0; 4096]).expect("written");
    os::flip_random_bits(&chunks_dir, 8, 3).expect("the directory contains a file to corrupt");
    let contents = std::fs::read(chunks_dir.join("a")).expect("the file exists");
    let flipped_bits: u32 = contents.iter().map(|byte| byte.count_ones()).sum();
    assert!((1..=8).contains(&flipped_bits), "{flipped_bits}");
}
