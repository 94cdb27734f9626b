//! What a pass tells the operator. Findings are counted and passed on at once, and never collected.

use parking_lot::Mutex;
use serde::Serialize;
use std::{fmt::Display, sync::Arc};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// The two sides differ, and `import run` would fix that.
    Difference,
    /// It is unknown whether the two sides differ.
    Error,
    /// Something cannot be imported.
    Skipped,
    Warning,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub kind: FindingKind,
    /// What the finding is about, such as `photos/cat.jpg` or `user alice`.
    pub subject: String,
    pub message: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct FindingCounts {
    pub differences: u64,
    pub errors: u64,
    pub skipped: u64,
    pub warnings: u64,
}

/// Receives findings. Clones share the callback and the counts.
#[derive(Clone)]
pub struct Findings {
    callback: Arc<dyn Fn(&Finding) + Send + Sync>,
    counts: Arc<Mutex<FindingCounts>>,
}

impl Findings {
    pub fn new(callback: impl Fn(&Finding) + Send + Sync + 'static) -> Self {
        Self { callback: Arc::new(callback), counts: Arc::default() }
    }

    pub fn report(&self, kind: FindingKind, subject: impl Display, message: impl Display) {
        let mut counts = self.counts.lock();
        match kind {
            FindingKind::Difference => counts.differences += 1,
            FindingKind::Error => counts.errors += 1,
            FindingKind::Skipped => counts.skipped += 1,
            FindingKind::Warning => counts.warnings += 1,
        }
        drop(counts);

        (self.callback)(&Finding { kind, subject: subject.to_string(), message: message.to_string() });
    }

    pub fn difference(&self, subject: impl Display, message: impl Display) {
        self.report(FindingKind::Difference, subject, message);
    }

    pub fn error(&self, subject: impl Display, message: impl Display) {
        self.report(FindingKind::Error, subject, message);
    }

    pub fn skipped(&self, subject: impl Display, message: impl Display) {
        self.report(FindingKind::Skipped, subject, message);
    }

    pub fn warning(&self, subject: impl Display, message: impl Display) {
        self.report(FindingKind::Warning, subject, message);
    }

    pub fn counts(&self) -> FindingCounts {
        *self.counts.lock()
    }
}
