//! Reads secrets and certificates again while a process runs, so that they can be replaced without a restart.

use crate::{
    Env,
    config::{self, ConfigError},
    limits::TLS_RENEWAL_POLL_INTERVAL,
};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

/// A `POST` to this path of an admin listener succeeds once the process uses the current contents of its files.
pub const RELOAD_PATH: &str = "/reload";

pub(crate) trait Reload: Send + Sync {
    /// Reads the files again. After an error, the previous contents stay in use.
    fn reload(&self) -> Result<(), String>;
}

/// Everything in this process that is read from files. The lock also keeps two reloads from overtaking each other.
static WATCHED: Mutex<Vec<Weak<dyn Reload>>> = Mutex::new(Vec::new());

pub(crate) fn watch(value: Weak<dyn Reload>) {
    let mut watched = WATCHED.lock();
    watched.retain(|value| value.strong_count() > 0);
    watched.push(value);
}

/// Reloads every watched file. Performs blocking I/O.
///
/// # Errors
/// Returns the first problem. The other files are reloaded anyway.
pub fn reload_all() -> Result<(), String> {
    let mut result = Ok(());
    for value in WATCHED.lock().iter().filter_map(Weak::upgrade) {
        result = result.and(value.reload());
    }
    result
}

pub(crate) async fn reload_until_stopped(env: Env) {
    let stop_token = env.tasks.stop_token();
    let mut last_error = None;
    while stop_token.run_until_cancelled(env.clock.sleep_coarse(TLS_RENEWAL_POLL_INTERVAL)).await.is_some() {
        let error = env.tasks.run_blocking_work(reload_all).await.unwrap_or_else(|error| Err(error.to_string())).err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::error!(error, "cannot use a changed file, so its previous contents stay in use");
        }
        last_error = error;
    }
}

/// A value that follows the contents of a file. Cheap to clone; clones share the value.
pub struct Watched<T>(Arc<Shared<T>>);

/// Turns the text of a file into a value. It also receives the value in use, and may refuse to replace it.
type Parser<T> = Box<dyn Fn(&str, Option<&T>) -> Result<T, String> + Send + Sync>;

struct Shared<T> {
    value: ArcSwap<T>,
    source: Option<(PathBuf, Parser<T>)>,
}

impl<T: Send + Sync + 'static> Watched<T> {
    /// Returns a value that has no file.
    pub fn fixed(value: T) -> Self {
        Self(Arc::new(Shared { value: ArcSwap::from_pointee(value), source: None }))
    }

    /// # Errors
    /// Fails if the file cannot be read, or if `parse` rejects it.
    pub fn open(
        file: &Path,
        parse: impl Fn(&str, Option<&T>) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        let parse: Parser<T> = Box::new(parse);
        let value = ArcSwap::from_pointee(read(file, &parse, None)?);
        let shared = Arc::new(Shared { value, source: Some((file.to_owned(), parse)) });
        watch(Arc::<Shared<T>>::downgrade(&shared));
        Ok(Self(shared))
    }

    pub fn get(&self) -> arc_swap::Guard<Arc<T>> {
        self.0.value.load()
    }

    /// Replaces the value, as a change of the file would.
    pub fn set(&self, value: T) {
        self.0.value.store(Arc::new(value));
    }
}

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: Send + Sync> Reload for Shared<T> {
    fn reload(&self) -> Result<(), String> {
        if let Some((file, parse)) = &self.source {
            let value = read(file, parse, Some(&self.value.load())).map_err(|error| error.to_string())?;
            self.value.store(Arc::new(value));
        }
        Ok(())
    }
}

fn read<T>(file: &Path, parse: &Parser<T>, previous: Option<&T>) -> Result<T, ConfigError> {
    parse(&config::read(file)?, previous).map_err(|reason| ConfigError::Malformed { file: file.to_owned(), reason })
}
