//! Generates the manual pages and shell completions for packages.

use clap::Command;
use clap_complete::{Shell, generate_to};
use std::{fs, io, path::Path};

/// Writes the files to their standard locations under `share`.
///
/// # Errors
/// When a file cannot be written.
pub fn write(programs: &[Command], share: &Path) -> io::Result<()> {
    let manual = share.join("man/man1");
    fs::create_dir_all(&manual)?;
    for program in programs {
        clap_mangen::generate_to(program.clone(), &manual)?;
    }
    let shells = [
        (Shell::Bash, "bash-completion/completions"),
        (Shell::Zsh, "zsh/vendor-completions"),
        (Shell::Fish, "fish/vendor_completions.d"),
    ];
    for (shell, place) in shells {
        let place = share.join(place);
        fs::create_dir_all(&place)?;
        for mut program in programs.iter().cloned() {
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
