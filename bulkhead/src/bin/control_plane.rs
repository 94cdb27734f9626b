//! `bulkhead-control-plane`: a node of the control plane.

#[path = "../binary_alias.rs"]
mod binary_alias;

fn main() -> std::process::ExitCode {
    binary_alias::exec_bulkhead()
}
