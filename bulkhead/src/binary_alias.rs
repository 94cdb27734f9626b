//! The launcher shared by `bulkhead-cell`, `bulkhead-router` and the other names under which `bulkhead` can be started.
//! It runs the `bulkhead` executable with this process's name as `argv[0]`, which selects the program to run.

use std::{
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
};

/// Replaces this process with `bulkhead` from the same directory, keeping its arguments and environment. Returns only
/// on failure.
pub fn exec_bulkhead() -> ExitCode {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = std::env::current_exe().map(|own_path| own_path.with_file_name("bulkhead"));
    let error = match &program {
        Ok(program) => Command::new(program).arg0(&name).args(arguments).exec().to_string(),
        Err(error) => error.to_string(),
    };

    let program = program.unwrap_or_else(|_| "bulkhead".into());
    eprintln!("{}: cannot start {}: {error}", name.display(), program.display());
    ExitCode::FAILURE
}
