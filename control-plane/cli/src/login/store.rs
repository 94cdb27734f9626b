//! The file of saved logins, which only its owner can read.
//!
//! The file is replaced atomically, so readers need no lock. Writers hold a lock from reading to saving.

use super::{console::ConsoleAddress, sts::RoleCredentials};
use crate::{
    CliError,
    limits::{LOGIN_LOCK_PAUSE, LOGIN_LOCK_TIMEOUT},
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
    /// At most one for each console, account and role.
    pub tenants: Vec<TenantLogin>,
    pub operator: Option<OperatorLogin>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct TenantLogin {
    pub console: ConsoleAddress,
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
    pub console: ConsoleAddress,
    pub session: CreatedSession,
}

pub struct Store {
    dir: PathBuf,
}

/// The saved logins, which no other process can change until this value is dropped.
pub struct LockedStore<'s> {
    pub logins: Logins,
    store: &'s Store,
    _lock: File,
}

impl Store {
    /// `None` if the user has no home directory.
    pub fn find() -> Option<Self> {
        let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
        Some(Self { dir: state.join("bulkhead") })
    }

    pub fn require() -> Result<Self, CliError> {
        Self::find().ok_or_else(|| CliError::Refused("cannot locate saved logins; set HOME or XDG_STATE_HOME".into()))
    }

    pub fn file(&self) -> PathBuf {
        self.dir.join("logins.json")
    }

    pub fn read(&self) -> Result<Logins, CliError> {
        match fs::read(self.file()) {
            // The parser's message could quote a secret.
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|_| self.failure("the file is damaged; delete it and run `bulkhead login` again")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Logins::default()),
            Err(error) => Err(self.failure(error)),
        }
    }

    pub async fn lock(&self) -> Result<LockedStore<'_>, CliError> {
        let locked = tokio::time::timeout(LOGIN_LOCK_TIMEOUT, self.wait_for_lock()).await;
        let locked =
            locked.map_err(|_| self.failure("another `bulkhead login` has locked the file; stop it and retry"))?;
        let lock = locked.map_err(|error| self.failure(error))?;
        Ok(LockedStore { logins: self.read()?, store: self, _lock: lock })
    }

    async fn wait_for_lock(&self) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let lock = File::create(self.dir.join("logins.lock"))?;
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(lock),
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOGIN_LOCK_PAUSE).await,
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }

    fn failure(&self, why: impl Display) -> CliError {
        CliError::Refused(format!("cannot use {}: {why}", self.file().display()))
    }
}

impl LockedStore<'_> {
    pub fn save(&self) -> Result<(), CliError> {
        let bytes = serde_json::to_vec_pretty(&self.logins).map_err(|error| self.store.failure(error))?;
        durable::replace(&self.store.file(), 0o600, &bytes).map_err(|error| self.store.failure(error))
    }

    /// Saves a tenant's login in place of any earlier one for the same role.
    pub fn save_tenant(&mut self, login: &TenantLogin) -> Result<(), CliError> {
        let is_same = |other: &TenantLogin| {
            other.console.url == login.console.url && other.account == login.account && other.role == login.role
        };
        self.logins.tenants.retain(|other| !is_same(other));
        self.logins.tenants.push(login.clone());
        self.save()
    }
}
