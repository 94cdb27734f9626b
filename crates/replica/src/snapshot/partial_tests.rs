//! The receiver of a resumable transfer, with files of equal names and different content.

use super::{
    Head, Saved, Step,
    frames::{Call, Reply, checksum},
    partial::Partial,
};
use crate::{store::AppliedState, types::Vote};
use std::{fs, io, sync::Arc};
use tempfile::TempDir;

const FILE: &str = "000007.sst";

/// A leader whose checkpoint has one file.
struct Sender {
    term: u64,
    content: &'static str,
}

impl Sender {
    fn call(&self, to: &mut Partial, call: Call) -> io::Result<Reply> {
        match to.handle(self.vote(), call, None)? {
            Step::Reply(reply) => Ok(reply),
            Step::Install(_) => panic!("no installation was requested"),
        }
    }

    fn vote(&self) -> Vote {
        Vote::new_committed(self.term, 1)
    }

    fn checksum(&self) -> u64 {
        let mut sum = checksum();
        sum.update(self.content.as_bytes());
        sum.finalize()
    }

    fn announce(&self, to: &mut Partial, name: &str, length: u64) -> io::Result<Reply> {
        let head = Head { vote: self.vote(), applied: AppliedState::default(), files: vec![(name.into(), length)] };
        self.call(to, Call::Begin(head.into()))
    }

    fn begin(&self, to: &mut Partial) {
        self.announce(to, FILE, self.content.len() as u64).expect("accepted");
    }

    fn append(&self, to: &mut Partial, start: usize, end: usize) -> Reply {
        let call = Call::Append { name: FILE.into(), offset: start as u64, bytes: self.content[start..end].into() };
        self.call(to, call).expect("accepted")
    }

    fn verify(&self, to: &mut Partial) -> Reply {
        self.call(to, Call::Verify { name: FILE.into(), checksum: self.checksum() }).expect("accepted")
    }

    fn install(&self, to: &mut Partial) -> Option<Arc<Saved>> {
        let call = Call::Install { position: 0, checksums: [(FILE.into(), self.checksum())].into() };
        match to.handle(self.vote(), call, None).expect("accepted") {
            Step::Install(saved) => Some(saved),
            Step::Reply(_) => None,
        }
    }
}

#[test]
fn files_of_the_same_name_and_different_content_are_never_mixed() {
    let dir = TempDir::new().expect("a directory");
    let to = &mut Partial::open(dir.path()).expect("empty");
    let [first, second, third, fourth] =
        [(1, "aaaa"), (2, "bbbb"), (3, "cccc"), (4, "dddddd")].map(|(term, content)| Sender { term, content });
    first.begin(to);
    assert_eq!(first.append(to, 0, 2), Reply::Has(2));
    assert_eq!(first.append(to, 0, 2), Reply::Has(2), "a retry adds nothing");

    second.begin(to);
    assert!(first.announce(to, FILE, 4).is_err(), "the first leader is deposed");
    assert_eq!(second.append(to, 2, 4), Reply::Has(4));
    assert!(second.install(to).is_none());
    assert_eq!(second.verify(to), Reply::Has(0));
    second.append(to, 0, 4);
    assert_eq!(second.verify(to), Reply::Ok);

    third.begin(to);
    assert!(third.install(to).is_none(), "the file was verified against another checksum");
    assert_eq!(third.verify(to), Reply::Has(0));
    third.append(to, 0, 4);
    assert_eq!(third.verify(to), Reply::Ok);
    let installed = third.install(to).expect("complete");

    fourth.begin(to);
    fourth.append(to, 4, 6);
    assert_eq!(fs::read_to_string(installed.database().join(FILE)).expect("linked"), "cccc");
}

#[test]
fn a_checkpoint_that_does_not_fit_or_has_invalid_names_is_refused() {
    let dir = TempDir::new().expect("a directory");
    let to = &mut Partial::open(dir.path()).expect("empty");
    let sender = Sender { term: 1, content: "aaaa" };
    assert_eq!(sender.announce(to, FILE, u64::MAX).expect_err("too large").kind(), io::ErrorKind::StorageFull);
    assert!(sender.announce(to, "../CURRENT", 4).is_err());
    assert_eq!(sender.append(to, 0, 4), Reply::NotBegun);
}
