//! Certifies cells by running the load test `bulkhead-loadtest certify` as a detached process on this machine. The
//! process is tracked through its run file, which records its process id.
//!
//! Each run of the load test is an *attempt*, and has its own file system directory, named after the time at which the
//! cell entered `Certifying`. After a restart, the control plane finds the process or its certificate there, and never
//! mistakes the certificate of an earlier attempt for that of the current one.

use super::{ProvisionError, local::files::blueprint_file, tokens::CellTokens};
use crate::{
    directory::record::Cell,
    limits::{CERTIFICATE_BYTES_MAX, LOAD_TEST_TRACE_BYTES_MAX},
};
use bulkhead_hosting::{
    files::create_private_dir,
    process::{
        OperatorStopPolicy, ProcessError, ProcessManager, ProcessSpec, StartOutcome, StopMode, listener_addresses,
        path_to_string,
    },
    process_record::ProcessRole,
};
use bulkhead_model::{CellId, NodeId, Timestamp, certification::CertificationProfile, text};
use bulkhead_service::{env::Clock, tls::TlsConfig};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub use bulkhead_api::endpoints::cells::AttemptResult;

/// The name of the load test's process, and of the subdirectory that holds all attempts of a cell.
const CERTIFICATION_NAME: &str = "certification";
/// Lines from the end of the log that are reported when an attempt fails.
const LOG_TAIL_LINES: usize = 4;

/// The state of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptState {
    NotStarted,
    Running,
    /// The attempt finished and wrote this certificate.
    Certified(String),
    /// The attempt finished without a certificate. Holds the last lines of its log.
    Failed(String),
}

/// Certifies cells. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CertificationRunner {
    /// Contains a subdirectory for each cell.
    cells_dir: PathBuf,
    /// The directory with `bulkhead-loadtest`.
    binaries_dir: PathBuf,
    /// The file with the seed of the key that signs certificates.
    signing_key_file: PathBuf,
    tls: Option<TlsConfig>,
    tokens: CellTokens,
}

impl CertificationRunner {
    pub fn new(
        cells_dir: PathBuf,
        binaries_dir: PathBuf,
        signing_key_file: PathBuf,
        tls: Option<TlsConfig>,
        tokens: CellTokens,
    ) -> Self {
        Self { cells_dir, binaries_dir, signing_key_file, tls, tokens }
    }

    fn certification_dir(&self, cell: &CellId) -> PathBuf {
        self.cells_dir.join(cell.as_str()).join(CERTIFICATION_NAME)
    }

    fn attempt_dir(&self, cell: &CellId, certifying_since: Timestamp) -> PathBuf {
        self.certification_dir(cell).join(certifying_since.0.to_string())
    }

    /// Returns the state of the attempt that belongs to the cell's current `Certifying` state.
    ///
    /// # Errors
    /// Fails if the run file or the certificate cannot be read.
    pub fn attempt_state(&self, id: &CellId, cell: &Cell) -> Result<AttemptState, ProvisionError> {
        let dir = self.attempt_dir(id, cell.state_entered_at);
        let Some(process_record) = ProcessManager::new(dir.clone()).find(CERTIFICATION_NAME)? else {
            return Ok(AttemptState::NotStarted);
        };
        if process_record.is_alive() {
            return Ok(AttemptState::Running);
        }

        // The process has exited, so the certificate file is complete.
        let file = dir.join("certificate.json");
        match fs::metadata(&file) {
            Ok(metadata) if metadata.len() > CERTIFICATE_BYTES_MAX as u64 => Ok(AttemptState::Failed(format!(
                "{} is too large: {}, but the limit is {}",
                file.display(),
                text::format_bytes(metadata.len()),
                text::format_bytes(CERTIFICATE_BYTES_MAX as u64)
            ))),
            Ok(_) => Ok(AttemptState::Certified(
                fs::read_to_string(&file).map_err(|reason| ProvisionError::File { file, reason })?,
            )),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(AttemptState::Failed(log_tail(&process_record.log_file)))
            }
            Err(reason) => Err(ProvisionError::File { file, reason }),
        }
    }

    /// Returns the certificate of the latest attempt that produced one, if it is on this machine.
    ///
    /// # Errors
    /// Fails if a directory cannot be read.
    pub fn latest_certificate(&self, id: &CellId) -> Result<Option<String>, ProvisionError> {
        let mut attempts = list_subdirectories(&self.certification_dir(id))?;
        // The names are timestamps with the same number of digits, so they sort chronologically.
        attempts.sort_unstable();
        Ok(attempts.iter().rev().find_map(|dir| fs::read_to_string(dir.join("certificate.json")).ok()))
    }

    /// Returns the result of the latest attempt on this machine, or `None` if that attempt has produced none.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is too large.
    pub fn latest_result(&self, id: &CellId) -> Result<Option<AttemptResult>, ProvisionError> {
        let Some(dir) = list_subdirectories(&self.certification_dir(id))?.into_iter().max() else { return Ok(None) };
        let certificate = read_if_present(dir.join("certificate.json"), CERTIFICATE_BYTES_MAX)?;
        let blueprint = read_if_present(blueprint_file(&self.cells_dir, id), CERTIFICATE_BYTES_MAX)?;

        let report_file = dir.join("report.html");
        Ok(certificate.zip(blueprint).map(|(certificate, blueprint)| AttemptResult {
            certificate,
            blueprint,
            report_file,
        }))
    }

    /// Returns the measurements of the attempt that issued this certificate, if it ran on this machine.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is too large.
    pub fn read_measurements(&self, id: &CellId, certificate: &str) -> Result<Option<String>, ProvisionError> {
        for dir in list_subdirectories(&self.certification_dir(id))? {
            if read_if_present(dir.join("certificate.json"), CERTIFICATE_BYTES_MAX)?.as_deref() == Some(certificate) {
                return read_if_present(dir.join("trace.json"), LOAD_TEST_TRACE_BYTES_MAX);
            }
        }
        Ok(None)
    }

    /// Starts the attempt for the cell's current `Certifying` state, unless it was already started. Stops earlier
    /// attempts and deletes their files.
    ///
    /// The load test fills the cell with real objects only if `is_first_of_blueprint_and_build` is set, because later
    /// cells with the same blueprint and build would give the same results.
    ///
    /// # Errors
    /// Fails if the load test cannot be started, or if the cell's admin token is unavailable.
    pub async fn start(
        &self,
        id: &CellId,
        cell: &Cell,
        profile: CertificationProfile,
        is_first_of_blueprint_and_build: bool,
        clock: &Clock,
    ) -> Result<StartOutcome, ProvisionError> {
        let dir = self.attempt_dir(id, cell.state_entered_at);
        self.delete_attempts(id, Some(&dir), clock).await?;
        create_private_dir(&dir)?;

        let token_file = self.tokens.admin_token_file(id).await?;
        let option = |name: &str, value: String| [format!("--{name}"), value];
        let node_args = cell.nodes.iter().flat_map(|node| option("node", format!("{},{}", node.s3, node.admin)));
        let tls_args = self.tls.iter().flat_map(|tls| {
            [("tls-ca", &tls.ca), ("tls-cert", &tls.certificate), ("tls-key", &tls.key)]
                .into_iter()
                .flat_map(|(name, file)| option(name, path_to_string(file)))
        });

        let argv = [path_to_string(&self.binaries_dir.join("bulkhead-loadtest")), "certify".into()]
            .into_iter()
            .chain(option("cell", id.to_string()))
            .chain(node_args)
            .chain(option("admin-token-file", path_to_string(&token_file)))
            .chain(option("blueprint", path_to_string(&blueprint_file(&self.cells_dir, id))))
            .chain(option("profile", profile.to_string()))
            .chain(option("signing-key", path_to_string(&self.signing_key_file)))
            .chain(option("out", path_to_string(&dir)))
            .chain((!is_first_of_blueprint_and_build).then(|| option("fill-seconds", "0".into())).into_iter().flatten())
            .chain(tls_args);

        let spec = ProcessSpec {
            name: CERTIFICATION_NAME.into(),
            role: ProcessRole::Certification,
            cell: Some(id.clone()),
            az: None,
            node: NodeId(0),
            argv: argv.collect(),
            addresses: listener_addresses([]),
            log_file: dir.join("log"),
        };

        Ok(ProcessManager::new(dir).start(&spec, OperatorStopPolicy::LeaveStopped)?)
    }

    /// Stops all attempts of a cell except the one in the directory `except`, and deletes their files.
    ///
    /// # Errors
    /// Fails if a process does not exit, or if a file cannot be removed.
    pub async fn delete_attempts(
        &self,
        id: &CellId,
        except: Option<&Path>,
        clock: &Clock,
    ) -> Result<(), ProvisionError> {
        for dir in list_subdirectories(&self.certification_dir(id))? {
            if except == Some(dir.as_path()) {
                continue;
            }
            let processes = ProcessManager::new(dir.clone());
            if processes.find(CERTIFICATION_NAME)?.is_some_and(|process_record| process_record.is_alive()) {
                processes.stop(CERTIFICATION_NAME, StopMode::Kill, clock).await?;
            }
            fs::remove_dir_all(&dir).map_err(|reason| ProvisionError::File { file: dir, reason })?;
        }

        Ok(())
    }

    /// Stops all running attempts on this machine, and returns their number.
    ///
    /// # Errors
    /// Fails if a process does not exit.
    pub async fn stop_all(&self, clock: &Clock) -> Result<usize, ProcessError> {
        stop_all(&self.cells_dir, clock).await
    }

    /// Stops the running attempts of a cell. Their files are kept for diagnosing why the cell failed.
    ///
    /// # Errors
    /// Fails if a process does not exit.
    pub async fn stop(&self, id: &CellId, clock: &Clock) -> Result<(), ProvisionError> {
        for dir in list_subdirectories(&self.certification_dir(id))? {
            let processes = ProcessManager::new(dir);
            if processes.find(CERTIFICATION_NAME)?.is_some_and(|process_record| process_record.is_alive()) {
                processes.stop(CERTIFICATION_NAME, StopMode::Kill, clock).await?;
            }
        }
        Ok(())
    }
}

/// Stops all running certifications of the cells in `cells_dir`, and returns their number. Used by `bulkhead dev down`.
///
/// # Errors
/// Fails if a process does not exit.
pub async fn stop_all(cells_dir: &Path, clock: &Clock) -> Result<usize, ProcessError> {
    let mut stopped_count = 0;
    let list_dirs = |dir: &Path| {
        list_subdirectories(dir)
            .map_err(|error| ProcessError::File { file: dir.into(), reason: io::Error::other(error.to_string()) })
    };

    for cell_dir in list_dirs(cells_dir)? {
        for attempt_dir in list_dirs(&cell_dir.join(CERTIFICATION_NAME))? {
            let processes = ProcessManager::new(attempt_dir.clone());
            if processes.find(CERTIFICATION_NAME)?.is_some_and(|process_record| process_record.is_alive()) {
                processes.stop(CERTIFICATION_NAME, StopMode::Kill, clock).await?;
                // Delete the attempt's files, so that the interruption is not mistaken for a failure of the cell and a
                // new attempt is started later.
                fs::remove_dir_all(&attempt_dir).map_err(|reason| ProcessError::File { file: attempt_dir, reason })?;
                stopped_count += 1;
            }
        }
    }

    Ok(stopped_count)
}

fn read_if_present(file: PathBuf, bytes_max: usize) -> Result<Option<String>, ProvisionError> {
    let text = match fs::metadata(&file) {
        Ok(metadata) if metadata.len() > bytes_max as u64 => Err(io::ErrorKind::FileTooLarge.into()),
        Ok(_) => fs::read_to_string(&file).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    text.map_err(|reason| ProvisionError::File { file, reason })
}

fn list_subdirectories(dir: &Path) -> Result<Vec<PathBuf>, ProvisionError> {
    let file_error = |reason| ProvisionError::File { file: dir.to_owned(), reason };
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(reason) => return Err(file_error(reason)),
    };

    let mut dirs = Vec::new();
    for entry in entries {
        let path = entry.map_err(file_error)?.path();
        if path.is_dir() {
            dirs.push(path);
        }
    }

    Ok(dirs)
}

/// Returns the last lines of a log, to be reported as the cause of a failure.
fn log_tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join(" / ");
    if tail.is_empty() { format!("no output; see the log at {}", log.display()) } else { tail }
}
