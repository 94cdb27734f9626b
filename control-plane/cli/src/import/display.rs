//! Shows the progress and the findings of an import while it runs.

use crate::{
    CliError,
    limits::{IMPORT_JSON_FINDINGS_MAX, IMPORT_REDRAW_INTERVAL},
    progress::{Progress, ProgressAmount},
    prompt::TypedConfirmation,
};
use bulkhead_import::{Finding, FindingKind, objects, pass::Step};
use bulkhead_model::text::{escape_line, escape_lines, format_count};
use futures::channel::oneshot;
use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
};

pub struct Display {
    json: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` while there is no step, such as during a prompt.
    progress: Option<(Progress, Step)>,
    /// The first findings of each kind, for the JSON output.
    findings: BTreeMap<&'static str, Vec<Finding>>,
}

impl Display {
    pub fn new(json: bool) -> Self {
        Self { json, state: Mutex::default() }
    }

    pub fn add_finding(&self, finding: &Finding) {
        let kind = kind_name(finding.kind);
        if !self.json {
            let message = crate::wording::Wording::current().listing(&escape_line(&finding.message));
            return self.print(&format!("{kind}: {}: {message}\n", escape_line(&finding.subject)));
        }

        let mut state = self.state();
        let findings = state.findings.entry(kind).or_default();
        if findings.len() < IMPORT_JSON_FINDINGS_MAX {
            findings.push(finding.clone());
        }
    }

    pub fn take_findings(&self) -> Vec<Finding> {
        std::mem::take(&mut self.state().findings).into_values().flatten().collect()
    }

    /// Prints text above the bar: on standard output, unless that is reserved for JSON.
    pub fn print(&self, text: &str) {
        let text = escape_lines(text);
        let print = || {
            // A closed pipe must not stop an import halfway. Other errors recur when the summary is printed.
            let _ = if self.json {
                io::stderr().write_all(text.as_bytes())
            } else {
                io::stdout().write_all(text.as_bytes())
            };
        };

        match &self.state().progress {
            Some((progress, _)) => progress.above_bar(print),
            None => print(),
        }
    }

    pub fn set_step(&self, step: Step) {
        let mut state = self.state();
        let progress = state.progress.take().map_or_else(Progress::start, |(progress, _)| progress);
        state.progress = Some((progress, step));
    }

    /// Redraws the bar until `work` is done.
    pub async fn follow<T>(&self, counters: &objects::Progress, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if let Ok(result) = tokio::time::timeout(IMPORT_REDRAW_INTERVAL, &mut work).await {
                self.clear_bar();
                return result;
            }
            self.redraw(counters.totals());
        }
    }

    pub fn clear_bar(&self) {
        self.state().progress = None;
    }

    /// Prompts on a thread of its own, so that a signal can still end the command. The runtime would wait for one of
    /// its own threads when it stops.
    pub async fn confirm(&self, yes: TypedConfirmation, warning: String, name: String) -> Result<(), CliError> {
        self.clear_bar();

        let (sender, receiver) = oneshot::channel();
        std::thread::spawn(move || drop(sender.send(yes.confirm(&warning, &name))));
        receiver.await.map_err(|_| CliError::Failed("the prompt failed; nothing was changed".into()))?
    }

    fn redraw(&self, totals: objects::Totals) {
        let Some((progress, step)) = &mut self.state().progress else { return };
        let Some(total_bytes) = step.total_bytes else {
            return progress.update(&step.description, ProgressAmount::Unknown);
        };

        let versions = format_count(totals.versions + totals.delete_markers, "version");
        let mut message = format!("{}: {versions}", step.description);
        if totals.copied_versions > 0 {
            message += &format!(", {} copied", totals.copied_versions);
        }

        let done = if step.reads_data { totals.kept_bytes + totals.transferred_bytes } else { totals.bytes };
        progress.update(&message, ProgressAmount::Bytes { done, total: Some(total_bytes) });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn kind_name(kind: FindingKind) -> &'static str {
    match kind {
        FindingKind::Difference => "difference",
        FindingKind::Error => "error",
        FindingKind::Skipped => "skipped",
        FindingKind::Warning => "warning",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_findings_of_one_kind_do_not_hide_another_kind() {
        let display = Display::new(true);
        let finding = |kind| Finding { kind, subject: String::new(), message: String::new() };
        for _ in 0..=IMPORT_JSON_FINDINGS_MAX {
            display.add_finding(&finding(FindingKind::Difference));
        }
        display.add_finding(&finding(FindingKind::Error));

        let findings = display.take_findings();
        assert_eq!(findings.len(), IMPORT_JSON_FINDINGS_MAX + 1);
        assert_eq!(findings.last(), Some(&finding(FindingKind::Error)));
    }
}
