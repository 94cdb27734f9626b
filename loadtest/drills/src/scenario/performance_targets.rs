//! Prints each result of a benchmark with whether it met its performance target, and collects the missed targets.

#[derive(Default)]
pub(super) struct PerformanceTargets(Vec<String>);

impl PerformanceTargets {
    pub fn record(&mut self, is_met: bool, message: String) {
        println!("{:<6} {message}", if is_met { "ok" } else { "MISSED" });
        if !is_met {
            self.0.push(message);
        }
    }

    /// Fails if a target was missed.
    pub fn ensure_all_met(self, benchmark: &str) -> anyhow::Result<()> {
        anyhow::ensure!(self.0.is_empty(), "missed targets: {}", self.0.join("; "));
        println!("{benchmark} passed");
        Ok(())
    }
}
