//! The single executable that implements all programs of a fleet. The name under which it is started selects the CLI, a
//! cell node, a router, a DNS server, a control plane node, a transfer worker, the host agent or the load test.
//!
//! The programs share most of their code, so one executable is smaller than eight, links faster and cannot be partially
//! installed.

mod pages;

use bulkhead_console::{Asset, Console};
use bulkhead_hosting::builds;
use bulkhead_router::console::ConsoleFactory;
use clap::CommandFactory as _;
use std::{
    convert::Infallible,
    ffi::{CStr, OsString},
    io,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, ExitCode},
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

static CONSOLE_ASSETS: &[Asset] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

const CONSOLE_FACTORY: ConsoleFactory =
    |env, config, backends| Ok(Console::new(env, config, CONSOLE_ASSETS, backends)?.into_handler());

fn main() -> ExitCode {
    let invoked_name = std::env::args_os().next().map(|path| Path::new(&path).file_name().map(OsString::from));
    let (name, program): (&CStr, fn() -> ExitCode) =
        match invoked_name.flatten().as_deref().and_then(|name| name.to_str()) {
            Some("bulkhead-cell") => (c"bulkhead-cell", bulkhead_cell::command::main),
            Some("bulkhead-router") => (c"bulkhead-router", run_router),
            Some("bulkhead-dns") => (c"bulkhead-dns", bulkhead_dns::command::main),
            Some("bulkhead-control-plane") => (c"bulkhead-control-plane", bulkhead_control_plane::program::main),
            Some("bulkhead-worker") => (c"bulkhead-worker", bulkhead_worker::program::main),
            Some("bulkhead-host") => (c"bulkhead-host", run_agent),
            Some("bulkhead-loadtest") => (c"bulkhead-loadtest", bulkhead_loadtest::program::main),
            Some(_) | None => (c"bulkhead", run_cli),
        };

    // Set the name that `ps` and `pgrep` show. A failure is harmless.
    let _ = rustix::thread::set_name(name);
    program()
}

fn run_agent() -> ExitCode {
    bulkhead_agent::program::start(|host_dir, clock| Ok(bulkhead_cli::renew_host_certificates(host_dir, clock)?))
}

fn run_router() -> ExitCode {
    bulkhead_router::command::run(CONSOLE_FACTORY)
}

fn run_cli() -> ExitCode {
    // Only packaging and rollouts use the commands `pages` (writes the manual pages) and `about` (prints the build
    // information), so the help omits them.
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match arguments.as_slice() {
        [command, share_dir] if command == "pages" => {
            let Err(error) = write_man_pages_and_completions(Path::new(share_dir));
            eprintln!("bulkhead: cannot write the manual pages and shell completions: {error}");
            ExitCode::FAILURE
        }
        [command] if command == "about" => {
            let directory_format = bulkhead_control_plane::directory::format::NEWEST;
            println!("{}", builds::current_info(bulkhead_cell_index::format::NEWEST_FORMAT, directory_format));
            ExitCode::SUCCESS
        }
        _ => bulkhead_cli::main(|options, logs_json| bulkhead_server::main(options, logs_json, CONSOLE_FACTORY)),
    }
}

/// Writes the manual pages and shell completions of all programs. Returns only on failure.
fn write_man_pages_and_completions(share_dir: &Path) -> io::Result<Infallible> {
    let programs = [
        bulkhead_cli::Arguments::command(),
        bulkhead_cell::command::Arguments::command(),
        bulkhead_router::command::Arguments::command(),
        bulkhead_dns::command::Arguments::command(),
        bulkhead_control_plane::program::Arguments::command(),
        bulkhead_agent::program::Arguments::command(),
        bulkhead_worker::program::Arguments::command(),
    ];

    pages::write(&programs, share_dir)?;

    // The manual pages of `bulkhead-loadtest` are written by `bulkhead-drills`, because only that executable contains
    // all of its commands.
    let drills_path = bulkhead_loadtest::program::drills_program_path()?;
    let error = Command::new(&drills_path).arg("pages").arg(share_dir).exec();
    Err(io::Error::other(format!("cannot start {}: {error}", drills_path.display())))
}
