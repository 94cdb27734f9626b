//! The fleet that the router belongs to, as the first control plane that it followed named it. Kept beside the saved table.

use super::durable;
use bulkhead_model::{FleetId, headers};
use http::HeaderMap;
use parking_lot::Mutex;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const NAME: &str = "fleet";

/// Why a control plane is not followed.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    #[error(
        "it belongs to fleet {theirs}, and this router to fleet {own}, which it goes on serving from its saved table. If the router is to change fleets, \
         give it an empty data directory"
    )]
    Other { own: FleetId, theirs: FleetId },
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
}

/// The router's own fleet.
#[derive(Debug)]
pub struct OwnFleet {
    dir: PathBuf,
    known: Mutex<Option<FleetId>>,
}

impl OwnFleet {
    /// Reads what was saved below `dir`.
    ///
    /// # Errors
    /// When the file exists and cannot be read.
    pub fn load(dir: &Path) -> Result<Self, FleetError> {
        let file = dir.join(NAME);
        let known = match fs::read_to_string(&file) {
            // Older builds did not sync the file, so a power cut could leave it empty, or with zeros.
            Ok(text) if text.bytes().all(|byte| byte == 0) => {
                tracing::warn!(file = %file.display(), "the fleet's id is lost: the router takes that of its control plane");
                None
            }
            Ok(text) => match text.trim().parse() {
                Ok(fleet) => Some(fleet),
                Err(why) => return Err(FleetError::File { file, why: io::Error::other(format!("{why}")) }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(why) => return Err(FleetError::File { file, why }),
        };
        Ok(Self { dir: dir.to_owned(), known: Mutex::new(known) })
    }

    /// The fleet, if one is known.
    pub fn known(&self) -> Option<FleetId> {
        *self.known.lock()
    }

    /// Checks an answer of the control plane. The first fleet that is named becomes the router's own. A control plane of an older build names none.
    ///
    /// # Errors
    /// When it is another fleet's, or the name cannot be saved.
    pub fn check(&self, answer: &HeaderMap) -> Result<(), FleetError> {
        let theirs = answer.get(headers::FLEET).and_then(|value| value.to_str().ok()?.parse::<FleetId>().ok());
        let mut known = self.known.lock();
        match (theirs, *known) {
            (Some(theirs), Some(own)) if theirs != own => Err(FleetError::Other { own, theirs }),
            (Some(theirs), None) => {
                let failed = |why| FleetError::File { file: self.dir.join(NAME), why };
                durable::replace(&self.dir, NAME, [format!("{theirs}\n")]).map_err(failed)?;
                *known = Some(theirs);
                Ok(())
            }
            (Some(_) | None, _) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_router_keeps_to_its_first_fleet_over_restarts() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let below = dir.path().join("router");
        let answer = |fleet: Option<u128>| {
            let named = fleet.map(|fleet| FleetId(fleet).to_string().parse().expect("a header value"));
            named.map(|value| (http::HeaderName::from_static(headers::FLEET), value)).into_iter().collect::<HeaderMap>()
        };
        let own = OwnFleet::load(&below).expect("nothing is there");
        own.check(&answer(None)).expect("an older control plane");
        assert_eq!(own.known(), None);
        own.check(&answer(Some(1))).expect("the first");
        let own = OwnFleet::load(&below).expect("saved");
        assert_eq!(own.known(), Some(FleetId(1)));
        own.check(&answer(Some(1))).expect("the same");
        let error = own.check(&answer(Some(2))).expect_err("another").to_string();
        assert!(error.contains("goes on serving from its saved table"), "{error}");
        fs::write(below.join("fleet"), "nonsense").expect("writable");
        assert!(OwnFleet::load(&below).is_err());
    }

    #[test]
    fn a_router_starts_with_a_file_that_a_power_cut_has_emptied() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for len in [0, 33] {
            fs::write(dir.path().join(NAME), vec![0; len]).expect("writable");
            assert_eq!(OwnFleet::load(dir.path()).expect("it starts").known(), None);
        }
    }
}
