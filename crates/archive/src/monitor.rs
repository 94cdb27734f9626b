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
    /// The first `PROBLEMS_KEPT_MAX` problems.
    problems: Vec<Problem>,
}

impl Problems {
    /// Returns the paths that the command skipped, among the first `PROBLEMS_KEPT_MAX` problems.
    pub(crate) fn skipped_paths(self) -> Vec<RawPath> {
        self.problems.into_iter().filter(|problem| !problem.is_file_stored).map(|problem| problem.path.into()).collect()
    }
}

#[derive(Debug, Clone, Serialize)]
struct Problem {
    path: String,
    message: String,
    #[serde(skip)]
    is_file_stored: bool,
}

pub struct ProgressMonitor {
    /// The bytes of files that have been processed, and their total. The total is an estimate, or 0 if unknown.
    pub processed_bytes: Counter,
    pub total_bytes: Counter,
    /// Bytes of request bodies, including retries.
    pub sent_bytes: Counter,
    problems: Mutex<Problems>,
    print: Box<dyn Fn(&str) + Send + Sync>,
}

impl ProgressMonitor {
    pub fn new(print: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let (processed_bytes, total_bytes, sent_bytes, problems) = Default::default();
        Self { processed_bytes, total_bytes, sent_bytes, problems, print: Box::new(print) }
    }

    pub fn problems(&self) -> Problems {
        self.problems.lock().clone()
    }

    pub(crate) fn print_message(&self, text: &str) {
        (self.print)(text);
    }

    /// Reports a problem with a path. The command continues, but will exit with an error.
    pub(crate) fn report_problem(&self, path: &dyn Display, message: &dyn Display) {
        self.record(Problem { path: path.to_string(), message: message.to_string(), is_file_stored: false });
    }

    /// Reports that a file changed while it was read. The file is stored nevertheless.
    pub(crate) fn report_changed_while_read(&self, path: &RawPath) {
        let message = "the file changed while it was read, so its archived contents may be inconsistent".into();
        self.record(Problem { path: path.to_string(), message, is_file_stored: true });
    }

    fn record(&self, problem: Problem) {
        self.print_message(&format!("{}: {}", problem.path, problem.message));
        let mut problems = self.problems.lock();
        problems.problem_count += 1;
        if problems.problems.len() < PROBLEMS_KEPT_MAX {
            problems.problems.push(problem);
        }
    }

    /// If `result` is an error that affects only this path, reports it as a problem and returns `None`, so that the
    /// command can continue.
    pub(crate) fn tolerate_file_error<T>(&self, path: &dyn Display, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.affects_only_one_file() => {
                self.report_problem(path, &error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}
