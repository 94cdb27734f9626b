//! The fleet that the router belongs to, as the first control plane that it followed named it. Kept beside the saved table.
//!
//! A missing file means that the router is new. An empty file means that the router has a fleet, but has lost its id: the router then serves from
//! its saved table and follows no control plane until an operator repairs the file.

use super::durable;
use crate::limits::SYNC_BACKOFF_MAX;
use bulkhead_model::{FleetId, headers, text::without_bom};
use bulkhead_service::{Env, client::Client};
use http::HeaderMap;
use parking_lot::Mutex;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

const NAME: &str = "fleet";

/// Why a control plane is not followed.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    #[error(
        "it belongs to fleet {theirs}, but this router belongs to fleet {own} and continues to use its saved \
         routing table. To move the router to another fleet, start it with an empty data directory"
    )]
    Other { own: FleetId, theirs: FleetId },
    #[error(
        "{} is empty, so this router cannot identify its fleet and uses only its saved routing table. Write \
         the `fleet` value from `bulkhead control-plane recovery --json` to the file, or delete the file to \
         trust the configured control plane",
        file.display()
    )]
    Lost { file: PathBuf },
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Identity {
    /// The router has never followed a control plane that reports its fleet.
    New,
    Known(FleetId),
    Lost,
}

/// The router's own fleet.
#[derive(Debug)]
pub struct OwnFleet {
    dir: PathBuf,
    identity: Mutex<Identity>,
    /// The client for the control plane. It sends the fleet's id with every call as soon as the id is known.
    client: Client,
}

impl OwnFleet {
    /// Reads what was saved below `dir`.
    ///
    /// # Errors
    /// When the file exists and cannot be read.
    pub fn load(dir: &Path, client: Client) -> Result<Self, FleetError> {
        let own = Self { dir: dir.to_owned(), identity: Mutex::new(Identity::Lost), client };
        match own.may_follow() {
            Ok(()) => {}
            Err(error @ FleetError::Lost { .. }) => tracing::error!(%error, "ignoring the control plane"),
            Err(error @ (FleetError::Other { .. } | FleetError::File { .. })) => return Err(error),
        }
        Ok(own)
    }

    /// Checks that the router may call a control plane. While the id is lost, each call reads the file again.
    ///
    /// # Errors
    /// While the id is lost.
    pub fn may_follow(&self) -> Result<(), FleetError> {
        let mut identity = self.identity.lock();
        let file = self.dir.join(NAME);
        if *identity == Identity::Lost {
            *identity = read(&file)?;
        }
        match *identity {
            Identity::New => {}
            Identity::Known(fleet) => self.client.join_fleet(fleet),
            Identity::Lost => return Err(FleetError::Lost { file }),
        }
        Ok(())
    }

    /// Runs `work`, which calls the control plane, as soon as the router may do that.
    pub async fn then(self: Arc<Self>, env: Env, work: impl Future<Output = ()>) {
        let stopping = env.tasks.stopping();
        while self.may_follow().is_err() {
            if stopping.run_until_cancelled(env.clock.pause(SYNC_BACKOFF_MAX)).await.is_none() {
                return;
            }
        }
        work.await;
    }

    /// Checks an answer of the control plane. A new router joins the first fleet that is reported. A control plane of an older build reports none.
    ///
    /// # Errors
    /// When it is another fleet's, the router's own id is lost, or the id cannot be saved.
    pub fn check(&self, answer: &HeaderMap) -> Result<(), FleetError> {
        let theirs = answer.get(headers::FLEET).and_then(|value| value.to_str().ok()?.parse::<FleetId>().ok());
        let mut identity = self.identity.lock();
        let file = self.dir.join(NAME);
        match (theirs, *identity) {
            (_, Identity::Lost) => Err(FleetError::Lost { file }),
            (Some(theirs), Identity::Known(own)) if theirs != own => Err(FleetError::Other { own, theirs }),
            (Some(theirs), Identity::New) => {
                let failed = |why| FleetError::File { file, why };
                durable::replace(&self.dir, NAME, [format!("{theirs}\n")]).map_err(failed)?;
                *identity = Identity::Known(theirs);
                self.client.join_fleet(theirs);
                Ok(())
            }
            (Some(_), Identity::Known(_)) | (None, Identity::New | Identity::Known(_)) => Ok(()),
        }
    }
}

fn read(file: &Path) -> Result<Identity, FleetError> {
    let failed = |why| FleetError::File { file: file.to_owned(), why };
    match fs::read_to_string(file) {
        // Older builds did not sync the file, so a power cut could leave it empty, or with zeros.
        Ok(text) if text.trim().bytes().all(|byte| byte == 0) => Ok(Identity::Lost),
        Ok(text) => without_bom(&text)
            .trim()
            .parse()
            .map(Identity::Known)
            .map_err(|why| failed(io::Error::other(format!("{why}")))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Identity::New),
        Err(why) => Err(failed(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(dir: &Path) -> Result<OwnFleet, FleetError> {
        OwnFleet::load(dir, Client::new(None, None))
    }

    fn answer(fleet: Option<u128>) -> HeaderMap {
        let named = fleet.map(|fleet| FleetId(fleet).to_string().parse().expect("a header value"));
        named.map(|value| (http::HeaderName::from_static(headers::FLEET), value)).into_iter().collect()
    }

    #[test]
    fn a_router_keeps_to_its_first_fleet_over_restarts() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let below = dir.path().join("router");
        let own = load(&below).expect("nothing is there");
        own.check(&answer(None)).expect("an older control plane");
        assert_eq!(*own.identity.lock(), Identity::New);
        own.check(&answer(Some(1))).expect("the first");
        let own = load(&below).expect("saved");
        assert_eq!(*own.identity.lock(), Identity::Known(FleetId(1)));
        own.check(&answer(Some(1))).expect("the same");
        let error = own.check(&answer(Some(2))).expect_err("another").to_string();
        assert!(error.contains("continues to use its saved routing table"), "{error}");
        fs::write(below.join("fleet"), "nonsense").expect("writable");
        assert!(load(&below).is_err());
    }

    #[test]
    fn a_router_with_an_emptied_file_starts_but_follows_nobody_until_the_file_is_repaired() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join(NAME);
        for len in [0, 33] {
            fs::write(&file, vec![0; len]).expect("writable");
            let own = load(dir.path()).expect("it starts");
            assert!(matches!(own.may_follow(), Err(FleetError::Lost { .. })));
            assert!(own.check(&answer(Some(2))).is_err() && own.check(&answer(None)).is_err());
            fs::write(&file, format!("{}\n", FleetId(1))).expect("writable");
            own.may_follow().expect("the id is back");
            assert!(own.check(&answer(Some(2))).is_err() && own.check(&answer(Some(1))).is_ok());
        }
    }

    #[test]
    fn deleting_an_emptied_file_lets_the_router_join_a_fleet() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join(NAME), "").expect("writable");
        let own = load(dir.path()).expect("it starts");
        fs::remove_file(dir.path().join(NAME)).expect("it was written");
        own.may_follow().expect("it is a new router");
        own.check(&answer(Some(2))).expect("the first");
    }
}
