//! The id of the fleet that the router belongs to, as reported by the first control plane from which it fetched a
//! routing table. The id is stored in a file next to the saved table.
//!
//! A missing file means that the router is new. An empty file means that the router belongs to a fleet, but has lost
//! that fleet's id: the router then serves from its saved table and calls no control plane until an operator repairs
//! the file.

use super::atomic_file;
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

const FILE_NAME: &str = "fleet";

/// The reason why the router ignores a control plane.
#[derive(Debug, thiserror::Error)]
pub enum FleetMembershipError {
    #[error(
        "it belongs to fleet {reported_fleet}, but this router belongs to fleet {own_fleet} and continues to use its \
         saved routing table. To move the router to another fleet, start it with an empty data directory"
    )]
    Mismatch { own_fleet: FleetId, reported_fleet: FleetId },
    #[error(
        "{} is empty, so this router cannot identify its fleet and uses only its saved routing table. Write the \
         `fleet` value from `bulkhead control-plane recovery --json` to the file, or delete the file to trust the \
         configured control plane",
        file.display()
    )]
    IdLost { file: PathBuf },
    #[error("{}: {error}", file.display())]
    File { file: PathBuf, error: io::Error },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FleetIdentity {
    /// The router has never had a response from a control plane that reports its fleet.
    New,
    Known(FleetId),
    IdLost,
}

/// Tracks the fleet to which the router belongs.
#[derive(Debug)]
pub struct FleetMembership {
    dir: PathBuf,
    identity: Mutex<FleetIdentity>,
    /// The client for the control plane. It sends the fleet's id with every call as soon as the id is known.
    client: Client,
}

impl FleetMembership {
    /// Reads the fleet id that is saved in `dir`.
    ///
    /// # Errors
    /// Fails if the file exists and cannot be read.
    pub fn load(dir: &Path, client: Client) -> Result<Self, FleetMembershipError> {
        let membership = Self { dir: dir.to_owned(), identity: Mutex::new(FleetIdentity::IdLost), client };
        match membership.check_may_call_control_plane() {
            Ok(()) => {}
            Err(error @ FleetMembershipError::IdLost { .. }) => tracing::error!(%error, "ignoring the control plane"),
            Err(error @ (FleetMembershipError::Mismatch { .. } | FleetMembershipError::File { .. })) => {
                return Err(error);
            }
        }
        Ok(membership)
    }

    /// Checks that the router may call a control plane. While the id is lost, each call reads the file again.
    ///
    /// # Errors
    /// Fails while the id is lost.
    pub fn check_may_call_control_plane(&self) -> Result<(), FleetMembershipError> {
        let mut identity = self.identity.lock();
        let file = self.dir.join(FILE_NAME);
        if *identity == FleetIdentity::IdLost {
            *identity = read_identity(&file)?;
        }

        match *identity {
            FleetIdentity::New => {}
            FleetIdentity::Known(fleet) => self.client.set_fleet_id(fleet),
            FleetIdentity::IdLost => return Err(FleetMembershipError::IdLost { file }),
        }

        Ok(())
    }

    /// Runs `work`, which calls the control plane, as soon as [`Self::check_may_call_control_plane`] succeeds.
    pub async fn run_when_control_plane_allowed(self: Arc<Self>, env: Env, work: impl Future<Output = ()>) {
        let stop_token = env.tasks.stop_token();
        while self.check_may_call_control_plane().is_err() {
            if stop_token.run_until_cancelled(env.clock.sleep_coarse(SYNC_BACKOFF_MAX)).await.is_none() {
                return;
            }
        }
        work.await;
    }

    /// Checks that a control-plane response comes from the router's fleet. A new router joins the first fleet that is
    /// reported. Older control-plane builds report no fleet, and are accepted.
    ///
    /// # Errors
    /// Fails if the response comes from another fleet, or if the router's fleet id is lost or cannot be saved.
    pub fn check_response(&self, response_headers: &HeaderMap) -> Result<(), FleetMembershipError> {
        let reported_fleet =
            response_headers.get(headers::FLEET).and_then(|value| value.to_str().ok()?.parse::<FleetId>().ok());
        let mut identity = self.identity.lock();
        let file = self.dir.join(FILE_NAME);
        match (reported_fleet, *identity) {
            (_, FleetIdentity::IdLost) => Err(FleetMembershipError::IdLost { file }),
            (Some(reported_fleet), FleetIdentity::Known(own_fleet)) if reported_fleet != own_fleet => {
                Err(FleetMembershipError::Mismatch { own_fleet, reported_fleet })
            }
            (Some(reported_fleet), FleetIdentity::New) => {
                let file_error = |error| FleetMembershipError::File { file, error };
                atomic_file::replace_file(&self.dir, FILE_NAME, [format!("{reported_fleet}\n")]).map_err(file_error)?;
                *identity = FleetIdentity::Known(reported_fleet);
                self.client.set_fleet_id(reported_fleet);
                Ok(())
            }
            (Some(_), FleetIdentity::Known(_)) | (None, FleetIdentity::New | FleetIdentity::Known(_)) => Ok(()),
        }
    }
}

fn read_identity(file: &Path) -> Result<FleetIdentity, FleetMembershipError> {
    let file_error = |error| FleetMembershipError::File { file: file.to_owned(), error };
    match fs::read_to_string(file) {
        // Older builds did not sync the file, so a power cut could leave it empty, or with zeros.
        Ok(text) if text.trim().bytes().all(|byte| byte == 0) => Ok(FleetIdentity::IdLost),
        Ok(text) => without_bom(&text)
            .trim()
            .parse()
            .map(FleetIdentity::Known)
            .map_err(|error| file_error(io::Error::other(format!("{error}")))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(FleetIdentity::New),
        Err(error) => Err(file_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(dir: &Path) -> Result<FleetMembership, FleetMembershipError> {
        FleetMembership::load(dir, Client::new(None, None))
    }

    fn response_headers(fleet: Option<u128>) -> HeaderMap {
        let header_value = fleet.map(|fleet| FleetId(fleet).to_string().parse().expect("a header value"));
        header_value.map(|value| (http::HeaderName::from_static(headers::FLEET), value)).into_iter().collect()
    }

    #[test]
    fn router_keeps_first_fleet_across_restarts() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let router_dir = dir.path().join("router");
        let membership = load(&router_dir).expect("a missing file is not an error");
        membership.check_response(&response_headers(None)).expect("a response without a fleet id is accepted");
        assert_eq!(*membership.identity.lock(), FleetIdentity::New);
        membership.check_response(&response_headers(Some(1))).expect("a new router joins the first fleet");

        let membership = load(&router_dir).expect("the saved id loads");
        assert_eq!(*membership.identity.lock(), FleetIdentity::Known(FleetId(1)));
        membership.check_response(&response_headers(Some(1))).expect("the same fleet is accepted");

        let error =
            membership.check_response(&response_headers(Some(2))).expect_err("another fleet is rejected").to_string();
        assert!(error.contains("continues to use its saved routing table"), "{error}");
        fs::write(router_dir.join("fleet"), "nonsense").expect("writable");
        assert!(load(&router_dir).is_err());
    }

    #[test]
    fn emptied_file_blocks_control_plane_until_repaired() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join(FILE_NAME);
        for len in [0, 33] {
            fs::write(&file, vec![0; len]).expect("writable");
            let membership = load(dir.path()).expect("an empty file does not prevent startup");
            assert!(matches!(membership.check_may_call_control_plane(), Err(FleetMembershipError::IdLost { .. })));
            assert!(
                membership.check_response(&response_headers(Some(2))).is_err()
                    && membership.check_response(&response_headers(None)).is_err()
            );

            fs::write(&file, format!("{}\n", FleetId(1))).expect("writable");
            membership.check_may_call_control_plane().expect("the restored id is read");
            assert!(
                membership.check_response(&response_headers(Some(2))).is_err()
                    && membership.check_response(&response_headers(Some(1))).is_ok()
            );
        }
    }

    #[test]
    fn deleting_emptied_file_lets_router_join_fleet() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join(FILE_NAME), "").expect("writable");
        let membership = load(dir.path()).expect("an empty file does not prevent startup");
        fs::remove_file(dir.path().join(FILE_NAME)).expect("the file exists");
        membership.check_may_call_control_plane().expect("without the file, the router counts as new");
        membership.check_response(&response_headers(Some(2))).expect("a new router joins the first fleet");
    }
}
