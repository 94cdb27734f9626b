//! Prints the results of a benchmark, and collects the targets that it has missed.

#[derive(Default)]
pub(super) struct Targets(Vec<String>);

impl Targets {
    pub fn check(&mut self, is_met: bool, result: String) {
        println!("{:<6} {result}", if is_met { "ok" } else { "MISSED" });
        if !is_met {
            self.0.push(result);
        }
    }

    /// Fails if a target was missed.
    pub fn finish(self, benchmark: &str) -> anyhow::Result<()> {
        anyhow::ensure!(self.0.is_empty(), "missed targets: {}", self.0.join("; "));
        println!("{benchmark} passed");
        Ok(())
    }
}
