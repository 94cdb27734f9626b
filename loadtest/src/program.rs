//! The `bulkhead-loadtest` program: runs the certification commands itself, and forwards all other commands (fault
//! tests and benchmarks) to the separate `bulkhead-drills` executable.
//!
//! This program is part of the `bulkhead` executable. Rollouts and host agents copy only that executable, so
//! certification must work without `bulkhead-drills`.

use crate::command::{Arguments, Command};
use anyhow::Context as _;
use clap::{Parser as _, Subcommand as _};
use futures::future::LocalBoxFuture;
use std::{
    convert::Infallible,
    env, io,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{self, ExitCode},
};

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let command = env::args_os().nth(1).unwrap_or_default();
    let command = command.to_string_lossy();

    let is_built_in = Command::has_subcommand(&command) || matches!(&*command, "-V" | "--version");
    if !is_built_in {
        let Err(error) = exec_drills_program();
        eprintln!("bulkhead-loadtest: {error:#}");
        eprintln!(
            "Only certify, verify, diff and report work without bulkhead-drills. For the other commands, copy it from \
             the Bulkhead package to that path."
        );

        // The help for the built-in commands is still available.
        if !matches!(&*command, "" | "help" | "-h" | "--help") {
            return ExitCode::FAILURE;
        }
    }

    run_to_exit_code(Arguments::parse().command.run())
}

/// Returns the path of the `bulkhead-drills` executable of this build.
///
/// # Errors
/// Fails if the path of the running executable is not known.
pub fn drills_program_path() -> io::Result<PathBuf> {
    Ok(env::current_exe()?.with_file_name("bulkhead-drills"))
}

/// Replaces this process with `bulkhead-drills`. The program name in `argv[0]` is kept, because the help text shows it.
fn exec_drills_program() -> anyhow::Result<Infallible> {
    let path = drills_program_path().context("cannot locate bulkhead-drills")?;
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();

    let error = process::Command::new(&path).arg0(name).args(arguments).exec();
    Err(error).with_context(|| format!("cannot start {}", path.display()))
}

/// Runs a command on a new runtime, and prints its error.
#[tokio::main]
pub async fn run_to_exit_code(command: LocalBoxFuture<'static, anyhow::Result<()>>) -> ExitCode {
    match command.await {
        Ok(()) => ExitCode::SUCCESS,
        // Prints the error here, because a returned error would be printed with a backtrace.
        Err(error) => {
            eprintln!("bulkhead-loadtest: {error:#}");
            ExitCode::FAILURE
        }
    }
}
