//! Tests of the receiver of a resumable checkpoint transfer, using files with equal names and different contents.

use super::{
    CallOutcome, CheckpointHeader, StoredCheckpoint,
    frames::{TransferCall, TransferReply, new_hasher},
    partial::PartialCheckpoint,
};
use crate::{store::AppliedState, types::Vote};
use std::{fs, io, sync::Arc};
use tempfile::TempDir;

const FILE_NAME: &str = "000007.sst";

/// A leader whose checkpoint has one file.
struct Sender {
    term: u64,
    content: &'static str,
}

impl Sender {
    fn call(&self, receiver: &mut PartialCheckpoint, call: TransferCall) -> io::Result<TransferReply> {
        match receiver.handle(self.vote(), call, None)? {
            CallOutcome::Reply(reply) => Ok(reply),
            CallOutcome::Install(_) => panic!("no installation was requested"),
        }
    }

    fn vote(&self) -> Vote {
        Vote::new_committed(self.term, 1)
    }

    fn checksum(&self) -> u64 {
        let mut hasher = new_hasher();
        hasher.update(self.content.as_bytes());
        hasher.finalize()
    }

    fn begin_with_file(&self, receiver: &mut PartialCheckpoint, name: &str, length: u64) -> io::Result<TransferReply> {
        let header = CheckpointHeader {
            vote: self.vote(),
            applied_state: AppliedState::default(),
            files: vec![(name.into(), length)],
        };
        self.call(receiver, TransferCall::Begin(header.into()))
    }

    fn begin(&self, receiver: &mut PartialCheckpoint) {
        self.begin_with_file(receiver, FILE_NAME, self.content.len() as u64).expect("accepted");
    }

    fn append(&self, receiver: &mut PartialCheckpoint, start: usize, end: usize) -> TransferReply {
        let call = TransferCall::Append {
            name: FILE_NAME.into(),
            offset: start as u64,
            bytes: self.content[start..end].into(),
        };
        self.call(receiver, call).expect("accepted")
    }

    fn verify(&self, receiver: &mut PartialCheckpoint) -> TransferReply {
        self.call(receiver, TransferCall::Verify { name: FILE_NAME.into(), checksum: self.checksum() })
            .expect("accepted")
    }

    fn install(&self, receiver: &mut PartialCheckpoint) -> Option<Arc<StoredCheckpoint>> {
        let call = TransferCall::Install { position: 0, checksums: [(FILE_NAME.into(), self.checksum())].into() };
        match receiver.handle(self.vote(), call, None).expect("accepted") {
            CallOutcome::Install(checkpoint) => Some(checkpoint),
            CallOutcome::Reply(_) => None,
        }
    }
}

#[test]
fn files_with_same_name_and_different_content_are_never_mixed() {
    let dir = TempDir::new().expect("a directory");
    let receiver = &mut PartialCheckpoint::open(dir.path()).expect("an empty directory opens");
    let [first_leader, second_leader, third_leader, fourth_leader] =
        [(1, "aaaa"), (2, "bbbb"), (3, "cccc"), (4, "dddddd")].map(|(term, content)| Sender { term, content });
    first_leader.begin(receiver);
    assert_eq!(first_leader.append(receiver, 0, 2), TransferReply::ReceivedBytes(2));
    assert_eq!(first_leader.append(receiver, 0, 2), TransferReply::ReceivedBytes(2), "a retry adds nothing");

    second_leader.begin(receiver);
    assert!(first_leader.begin_with_file(receiver, FILE_NAME, 4).is_err(), "a newer leader has started a transfer");
    assert_eq!(second_leader.append(receiver, 2, 4), TransferReply::ReceivedBytes(4));
    assert!(second_leader.install(receiver).is_none());
    assert_eq!(second_leader.verify(receiver), TransferReply::ReceivedBytes(0));
    second_leader.append(receiver, 0, 4);
    assert_eq!(second_leader.verify(receiver), TransferReply::Ok);

    third_leader.begin(receiver);
    assert!(third_leader.install(receiver).is_none(), "the file was verified against another checksum");
    assert_eq!(third_leader.verify(receiver), TransferReply::ReceivedBytes(0));
    third_leader.append(receiver, 0, 4);
    assert_eq!(third_leader.verify(receiver), TransferReply::Ok);
    let installed = third_leader.install(receiver).expect("the transfer is complete");

    fourth_leader.begin(receiver);
    fourth_leader.append(receiver, 4, 6);
    assert_eq!(fs::read_to_string(installed.database_dir().join(FILE_NAME)).expect("linked"), "cccc");
}

#[test]
fn oversized_checkpoint_or_invalid_file_name_is_rejected() {
    let dir = TempDir::new().expect("a directory");
    let receiver = &mut PartialCheckpoint::open(dir.path()).expect("an empty directory opens");
    let sender = Sender { term: 1, content: "aaaa" };
    assert_eq!(
        sender.begin_with_file(receiver, FILE_NAME, u64::MAX).expect_err("too large").kind(),
        io::ErrorKind::StorageFull
    );
    assert!(sender.begin_with_file(receiver, "../CURRENT", 4).is_err());
    assert_eq!(sender.append(receiver, 0, 4), TransferReply::NotBegun);
}
