//! `bulkhead-dns`: a DNS server.

#[path = "../binary_alias.rs"]
mod binary_alias;

fn main() -> std::process::ExitCode {
    binary_alias::exec_bulkhead()
}
