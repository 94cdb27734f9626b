//! The file of saved logins, which only its owner can read.
//!
//! The file is replaced atomically, so readers need no lock. A writer takes a lock before it reads the file, and holds
//! it until it has saved its changes.

use super::{console::ConsoleConnectionSettings, sts::RoleCredentials};
use crate::{
    CliError,
    limits::{LOGIN_LOCK_RETRY_INTERVAL, LOGIN_LOCK_TIMEOUT},
};
use bulkhead_api::CreatedSession;
use bulkhead_model::AccountId;
use bulkhead_service::durable;
use serde::{Deserialize, Serialize};
use std::{
    fmt::Display,
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
};

#[derive(Default, Serialize, Deserialize)]
pub struct Logins {
    /// The tenant logins. There is at most one for each combination of console, account and role.
    pub tenants: Vec<TenantLogin>,
    pub operator: Option<OperatorLogin>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct TenantLogin {
    pub console: ConsoleConnectionSettings,
    pub provider: String,
    pub account: AccountId,
    pub role: String,
    pub role_arn: String,
    pub session_name: String,
    pub refresh_token: Option<String>,
    pub credentials: RoleCredentials,
}

#[derive(Serialize, Deserialize)]
pub struct OperatorLogin {
    pub console: ConsoleConnectionSettings,
    pub session: CreatedSession,
}

pub struct LoginStore {
    dir: PathBuf,
}

/// The saved logins, which no other process can change until this value is dropped.
pub struct LockedStore<'s> {
    pub logins: Logins,
    store: &'s LoginStore,
    _lock: File,
}

impl LoginStore {
    /// Locates the store. Returns `None` if the user has no home directory.
    pub fn find() -> Option<Self> {
        let path_from_env = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let state_dir =
            path_from_env("XDG_STATE_HOME").or_else(|| Some(path_from_env("HOME")?.join(".local/state")))?;
        Some(Self { dir: state_dir.join("bulkhead") })
    }

    pub fn find_or_fail() -> Result<Self, CliError> {
        Self::find().ok_or_else(|| CliError::Failed("cannot locate saved logins; set HOME or XDG_STATE_HOME".into()))
    }

    pub fn file(&self) -> PathBuf {
        self.dir.join("logins.json")
    }

    pub fn read(&self) -> Result<Logins, CliError> {
        match fs::read(self.file()) {
            // The parser's error is discarded, because its message could contain a secret.
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|_| self.file_error("the file is damaged; delete it and run `bulkhead login` again")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Logins::default()),
            Err(error) => Err(self.file_error(error)),
        }
    }

    pub async fn lock(&self) -> Result<LockedStore<'_>, CliError> {
        let lock_result = tokio::time::timeout(LOGIN_LOCK_TIMEOUT, self.wait_for_lock()).await;
        let lock_result = lock_result
            .map_err(|_| self.file_error("another `bulkhead login` has locked the file; stop it and retry"))?;
        let lock = lock_result.map_err(|error| self.file_error(error))?;
        Ok(LockedStore { logins: self.read()?, store: self, _lock: lock })
    }

    async fn wait_for_lock(&self) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let lock = File::create(self.dir.join("logins.lock"))?;
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(lock),
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOGIN_LOCK_RETRY_INTERVAL).await,
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }

    fn file_error(&self, reason: impl Display) -> CliError {
        CliError::Failed(format!("cannot use {}: {reason}", self.file().display()))
    }
}

impl LockedStore<'_> {
    pub fn save(&self) -> Result<(), CliError> {
        let bytes = serde_json::to_vec_pretty(&self.logins).map_err(|error| self.store.file_error(error))?;
        durable::replace(&self.store.file(), 0o600, &bytes).map_err(|error| self.store.file_error(error))
    }

    /// Saves a tenant's login, replacing any earlier login for the same console, account and role.
    pub fn save_tenant(&mut self, login: &TenantLogin) -> Result<(), CliError> {
        let is_same_login = |other: &TenantLogin| {
            other.console.url == login.console.url && other.account == login.account && other.role == login.role
        };
        self.logins.tenants.retain(|other| !is_same_login(other));
        self.logins.tenants.push(login.clone());
        self.save()
    }
}
