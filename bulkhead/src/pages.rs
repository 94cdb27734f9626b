//! Generates the manual pages and shell completions for packages.

use clap::{Command, CommandFactory as _};
use clap_complete::{Shell, generate_to};
use std::{fs, io, path::Path};

fn programs() -> [Command; 8] {
    [
        bulkhead_cli::Arguments::command(),
        bulkhead_cell::command::Arguments::command(),
        bulkhead_router::command::Arguments::command(),
        bulkhead_dns::command::Arguments::command(),
        bulkhead_control_plane::program::Arguments::command(),
        bulkhead_control_plane::agent::program::Arguments::command(),
        bulkhead_control_plane::worker::program::Arguments::command(),
        bulkhead_loadtest::command::Arguments::command(),
    ]
}

/// Writes the files to their standard locations under `share`.
///
/// # Errors
/// When a file cannot be written.
pub fn write(share: &Path) -> io::Result<()> {
    let manual = share.join("man/man1");
    fs::create_dir_all(&manual)?;
    for program in programs() {
        clap_mangen::generate_to(program, &manual)?;
    }
    let shells = [
        (Shell::Bash, "bash-completion/completions"),
        (Shell::Zsh, "zsh/vendor-completions"),
        (Shell::Fish, "fish/vendor_completions.d"),
    ];
    for (shell, place) in shells {
        let place = share.join(place);
        fs::create_dir_all(&place)?;
        for mut program in programs() {
            let name = program.get_name().to_owned();
            let made = generate_to(shell, &mut program, &name, &place)?;
            if shell == Shell::Bash {
                // Found by the bare name of the program.
                fs::rename(made, place.join(&name))?;
            }
        }
    }
    Ok(())
}
