//! All programs of Bulkhead in one file. The name under which it is started decides which of them it is: the command line, a node of a cell, a router, a
//! node of the control plane, the agent of a host, or the load test.
//!
//! They share most of their code, so one file is smaller than six, is linked once, and cannot be installed in parts.

mod pages;

use std::{
    ffi::{CStr, OsString},
    path::Path,
    process::ExitCode,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let started_as = std::env::args_os().next().map(|path| Path::new(&path).file_name().map(OsString::from));
    let (name, program): (&CStr, fn() -> ExitCode) =
        match started_as.flatten().as_deref().and_then(|name| name.to_str()) {
            Some("bulkhead-cell") => (c"bulkhead-cell", bulkhead_cell::command::main),
            Some("bulkhead-router") => (c"bulkhead-router", bulkhead_router::command::main),
            Some("bulkhead-control-plane") => (c"bulkhead-control-plane", bulkhead_control_plane::program::main),
            Some("bulkhead-host") => (c"bulkhead-host", bulkhead_control_plane::agent::program::main),
            Some("bulkhead-loadtest") => (c"bulkhead-loadtest", bulkhead_loadtest::program::main),
            Some(_) | None => (c"bulkhead", command_line),
        };
    // For `ps` and `pgrep`: the kernel knows the name of the file. If it refuses, only that name is wrong.
    let _ = rustix::thread::set_name(name);
    program()
}

fn command_line() -> ExitCode {
    // Only packages and rollouts use these two, so the help does not name them.
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match arguments.as_slice() {
        [command, share] if command == "pages" => match pages::write(Path::new(share)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("bulkhead: the pages cannot be written: {error}");
                ExitCode::FAILURE
            }
        },
        [command] if command == "about" => {
            println!("{}", bulkhead_control_plane::provision::builds::About::own(bulkhead_cell_index::format::NEWEST));
            ExitCode::SUCCESS
        }
        _ => bulkhead_cli::main(),
    }
}
