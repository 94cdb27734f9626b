//! Certifications of cells: runs `bulkhead-loadtest certify` as a detached process of this machine, found again by its run file.
//!
//! Each attempt has its own directory, named after the time at which the cell entered `Certifying`. A control plane that restarts finds
//! the process or its certificate there, and never takes the certificate of an earlier attempt for that of the current one.

use super::{ProvisionError, local::files::blueprint_file, tokens::Tokens};
use crate::{
    directory::record::Cell,
    limits::{CERTIFICATE_BYTES_MAX, TRACE_BYTES_MAX},
};
use bulkhead_hosting::{
    files::private_dir,
    process::{End, Hold, ProcessError, Processes, Spec, Started, addresses, text},
    run_file::Role,
};
use bulkhead_model::{CellId, NodeId, Timestamp, certification::Profile, text};
use bulkhead_service::{env::Clock, tls::TlsConfig};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The name of the process, and of the directory with all attempts of a cell.
const NAME: &str = "certification";
/// Lines from the end of the log that are reported when an attempt fails.
const LOG_LINES: usize = 4;

/// The state of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attempt {
    NotBegun,
    Running,
    /// It ended and wrote this certificate.
    Document(String),
    /// It ended without a certificate: the last lines of its log.
    Failed(String),
}

/// Certifies cells. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Certifications {
    /// Has a directory for each cell.
    cells: PathBuf,
    /// The directory with `bulkhead-loadtest`.
    binaries: PathBuf,
    /// The file with the seed of the key that signs certificates.
    key: PathBuf,
    tls: Option<TlsConfig>,
    tokens: Tokens,
}

impl Certifications {
    pub fn new(cells: PathBuf, binaries: PathBuf, key: PathBuf, tls: Option<TlsConfig>, tokens: Tokens) -> Self {
        Self { cells, binaries, key, tls, tokens }
    }

    fn certification_dir(&self, cell: &CellId) -> PathBuf {
        self.cells.join(cell.as_str()).join(NAME)
    }

    fn attempt_dir(&self, cell: &CellId, since: Timestamp) -> PathBuf {
        self.certification_dir(cell).join(since.0.to_string())
    }

    /// The state of the attempt that belongs to the cell's current `Certifying` state.
    ///
    /// # Errors
    /// When the run file or the certificate cannot be read.
    pub fn of(&self, id: &CellId, cell: &Cell) -> Result<Attempt, ProvisionError> {
        let dir = self.attempt_dir(id, cell.since);
        let Some(run) = Processes::new(dir.clone()).find(NAME)? else { return Ok(Attempt::NotBegun) };
        if run.is_alive() {
            return Ok(Attempt::Running);
        }
        // Read after the process has ended, so the certificate is complete.
        let file = dir.join("certificate.json");
        match fs::metadata(&file) {
            Ok(found) if found.len() > CERTIFICATE_BYTES_MAX as u64 => Ok(Attempt::Failed(format!(
                "{} is too large: {}, but the limit is {}",
                file.display(),
                text::bytes(found.len()),
                text::bytes(CERTIFICATE_BYTES_MAX as u64)
            ))),
            Ok(_) => {
                Ok(Attempt::Document(fs::read_to_string(&file).map_err(|why| ProvisionError::File { file, why })?))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Attempt::Failed(last_words(&run.log))),
            Err(why) => Err(ProvisionError::File { file, why }),
        }
    }

    /// The certificate of the latest attempt that made one, if it is on this machine.
    ///
    /// # Errors
    /// When a directory cannot be read.
    pub fn latest(&self, id: &CellId) -> Result<Option<String>, ProvisionError> {
        let mut attempts = directories(&self.certification_dir(id))?;
        // The names are times with the same number of digits.
        attempts.sort_unstable();
        Ok(attempts.iter().rev().find_map(|dir| fs::read_to_string(dir.join("certificate.json")).ok()))
    }

    /// The measurements of the attempt that issued this certificate, if it ran on this machine.
    ///
    /// # Errors
    /// When a file cannot be read or is too large.
    pub fn trace(&self, id: &CellId, certificate: &str) -> Result<Option<String>, ProvisionError> {
        for dir in directories(&self.certification_dir(id))? {
            if read_if_present(dir.join("certificate.json"), CERTIFICATE_BYTES_MAX)?.as_deref() == Some(certificate) {
                return read_if_present(dir.join("trace.json"), TRACE_BYTES_MAX);
            }
        }
        Ok(None)
    }

    /// Starts the attempt for the cell's current `Certifying` state, unless it was started. Ends earlier attempts and deletes their files. Only the first cell
    /// of a blueprint and build may be filled with real objects: the others would show the same.
    ///
    /// # Errors
    /// When the load test cannot be started, or there is no token for it.
    pub async fn begin(
        &self,
        id: &CellId,
        cell: &Cell,
        profile: Profile,
        is_first: bool,
        clock: &Clock,
    ) -> Result<Started, ProvisionError> {
        let dir = self.attempt_dir(id, cell.since);
        self.end(id, Some(&dir), clock).await?;
        private_dir(&dir)?;
        let token = self.tokens.file_of(id).await?;
        let option = |name: &str, value: String| [format!("--{name}"), value];
        let nodes = cell.nodes.iter().flat_map(|node| option("node", format!("{},{}", node.s3, node.admin)));
        let tls = self.tls.iter().flat_map(|tls| {
            [("tls-ca", &tls.ca), ("tls-cert", &tls.certificate), ("tls-key", &tls.key)]
                .into_iter()
                .flat_map(|(name, file)| option(name, text(file)))
        });
        let argv = [text(&self.binaries.join("bulkhead-loadtest")), "certify".into()]
            .into_iter()
            .chain(option("cell", id.to_string()))
            .chain(nodes)
            .chain(option("admin-token-file", text(&token)))
            .chain(option("blueprint", text(&blueprint_file(&self.cells, id))))
            .chain(option("profile", profile.to_string()))
            .chain(option("signing-key", text(&self.key)))
            .chain(option("out", text(&dir)))
            .chain((!is_first).then(|| option("fill-seconds", "0".into())).into_iter().flatten())
            .chain(tls);
        let spec = Spec {
            name: NAME.into(),
            role: Role::Certification,
            cell: Some(id.clone()),
            az: None,
            node: NodeId(0),
            argv: argv.collect(),
            addresses: addresses([]),
            log: dir.join("log"),
        };
        Ok(Processes::new(dir).start(&spec, Hold::Respect)?)
    }

    /// Ends all attempts of a cell except the one in the directory `but`, and deletes their files.
    ///
    /// # Errors
    /// When a process does not end, or a file cannot be removed.
    pub async fn end(&self, id: &CellId, but: Option<&Path>, clock: &Clock) -> Result<(), ProvisionError> {
        for dir in directories(&self.certification_dir(id))? {
            if but == Some(dir.as_path()) {
                continue;
            }
            let processes = Processes::new(dir.clone());
            if processes.find(NAME)?.is_some_and(|run| run.is_alive()) {
                processes.end(NAME, End::Kill, clock).await?;
            }
            fs::remove_dir_all(&dir).map_err(|why| ProvisionError::File { file: dir, why })?;
        }
        Ok(())
    }

    /// Ends all running attempts on this machine, and returns their number.
    ///
    /// # Errors
    /// When a process does not end.
    pub async fn end_all(&self, clock: &Clock) -> Result<usize, ProcessError> {
        end_all(&self.cells, clock).await
    }

    /// Ends the running attempts of a cell. Their files are kept, to find out why the cell failed.
    ///
    /// # Errors
    /// When a process does not end.
    pub async fn stop(&self, id: &CellId, clock: &Clock) -> Result<(), ProvisionError> {
        for dir in directories(&self.certification_dir(id))? {
            let processes = Processes::new(dir);
            if processes.find(NAME)?.is_some_and(|run| run.is_alive()) {
                processes.end(NAME, End::Kill, clock).await?;
            }
        }
        Ok(())
    }
}

/// Ends all running certifications below a directory of cells, for `dev down`, and returns their number.
///
/// # Errors
/// When a process does not end.
pub async fn end_all(cells: &Path, clock: &Clock) -> Result<usize, ProcessError> {
    let mut ended = 0;
    let listed = |dir: &Path| {
        directories(dir)
            .map_err(|error| ProcessError::File { file: dir.into(), why: io::Error::other(error.to_string()) })
    };
    for cell in listed(cells)? {
        for attempt in listed(&cell.join(NAME))? {
            let processes = Processes::new(attempt.clone());
            if processes.find(NAME)?.is_some_and(|run| run.is_alive()) {
                processes.end(NAME, End::Kill, clock).await?;
                // An interrupted attempt must not count as a failure of the cell. Without its files, another one is started.
                fs::remove_dir_all(&attempt).map_err(|why| ProcessError::File { file: attempt, why })?;
                ended += 1;
            }
        }
    }
    Ok(ended)
}

fn read_if_present(file: PathBuf, bytes_max: usize) -> Result<Option<String>, ProvisionError> {
    let text = match fs::metadata(&file) {
        Ok(found) if found.len() > bytes_max as u64 => Err(io::ErrorKind::FileTooLarge.into()),
        Ok(_) => fs::read_to_string(&file).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    text.map_err(|why| ProvisionError::File { file, why })
}

fn directories(dir: &Path) -> Result<Vec<PathBuf>, ProvisionError> {
    let failed = |why| ProvisionError::File { file: dir.to_owned(), why };
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(why) => return Err(failed(why)),
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.map_err(failed)?.path();
        if path.is_dir() {
            found.push(path);
        }
    }
    Ok(found)
}

/// The last lines of a log, as the cause of a failure.
fn last_words(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let last = lines[lines.len().saturating_sub(LOG_LINES)..].join(" / ");
    if last.is_empty() { format!("no output; see the log at {}", log.display()) } else { last }
}
