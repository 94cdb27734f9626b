//! `bulkhead-loadtest`: load tests, fault tests and the certification of cells.

#[path = "../binary_alias.rs"]
mod binary_alias;

fn main() -> std::process::ExitCode {
    binary_alias::exec_bulkhead()
}
