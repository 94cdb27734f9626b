//! `bulkhead-router`: a router.

#[path = "../other_name.rs"]
mod other_name;

fn main() -> std::process::ExitCode {
    other_name::exec_bulkhead()
}
