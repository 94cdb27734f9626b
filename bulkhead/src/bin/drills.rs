//! `bulkhead-drills`: the fault injection tests and benchmarks of `bulkhead-loadtest`. They are a separate executable
//! because servers do not need them.

#[path = "../pages.rs"]
mod pages;

use bulkhead_drills::command::{self, Arguments};
use clap::CommandFactory as _;
use std::{path::Path, process::ExitCode};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match arguments.as_slice() {
        // `pages` writes the manual pages and shell completions. Only `bulkhead pages` calls it, so the help omits it.
        [command, share_dir] if command == "pages" => match pages::write(&[Arguments::command()], Path::new(share_dir))
        {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("bulkhead-drills: cannot write the manual pages and shell completions: {error}");
                ExitCode::FAILURE
            }
        },
        _ => command::main(),
    }
}
