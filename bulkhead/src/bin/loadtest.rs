//! `bulkhead-loadtest`: load tests, fault tests and the certification of cells.

#[path = "../other_name.rs"]
mod other_name;

fn main() -> std::process::ExitCode {
    other_name::exec_bulkhead()
}
