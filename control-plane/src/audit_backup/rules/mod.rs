//! Finds gaps and signs of tampering in the audit log and its backup.

pub mod chain;
pub mod comparison;
pub mod log;
#[cfg(test)]
mod tests;

/// Returns text such as `entry 4` or `entries 4 to 9`.
fn describe_entries(first: u64, last: u64) -> String {
    if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") }
}
