//! Collects the progress and the problems of a command from its threads.

use crate::{RawPath, Result, limits::PROBLEMS_KEPT_MAX};
use parking_lot::Mutex;
use serde::Serialize;
use std::{
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct Problems {
    pub problem_count: u64,
    /// The first ones.
    problems: Vec<Problem>,
}

impl Problems {
    /// The first paths that the command has left out.
    pub(crate) fn failed_paths(self) -> Vec<RawPath> {
        self.problems.into_iter().filter(|problem| !problem.is_stored).map(|problem| problem.path.into()).collect()
    }
}

#[derive(Debug, Clone, Serialize)]
struct Problem {
    path: String,
    message: String,
    #[serde(skip)]
    is_stored: bool,
}

pub struct Monitor {
    /// Bytes of files. The total is an estimate, or 0 if unknown.
    pub done: Counter,
    pub total: Counter,
    /// Bytes of request bodies, including retries.
    pub sent: Counter,
    problems: Mutex<Problems>,
    print: Box<dyn Fn(&str) + Send + Sync>,
}

impl Monitor {
    pub fn new(print: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let (done, total, sent, problems) = Default::default();
        Self { done, total, sent, problems, print: Box::new(print) }
    }

    pub fn problems(&self) -> Problems {
        self.problems.lock().clone()
    }

    pub(crate) fn note(&self, text: &str) {
        (self.print)(text);
    }

    /// The command continues, but will exit with an error.
    pub(crate) fn problem(&self, path: &dyn Display, message: &dyn Display) {
        self.record(Problem { path: path.to_string(), message: message.to_string(), is_stored: false });
    }

    /// A problem with a file that is stored nevertheless.
    pub(crate) fn changed_while_read(&self, path: &RawPath) {
        let message = "the file changed while it was read, so its archived contents may be inconsistent".into();
        self.record(Problem { path: path.to_string(), message, is_stored: true });
    }

    fn record(&self, problem: Problem) {
        self.note(&format!("{}: {}", problem.path, problem.message));
        let mut all = self.problems.lock();
        all.problem_count += 1;
        if all.problems.len() < PROBLEMS_KEPT_MAX {
            all.problems.push(problem);
        }
    }

    /// Turns an error that concerns only this path into a problem.
    pub(crate) fn tolerate<T>(&self, path: &dyn Display, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.concerns_one_file() => {
                self.problem(path, &error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}
