//! Generates the manual pages and shell completions that the installation packages include.

use clap::Command;
use clap_complete::{Shell, generate_to};
use std::{fs, io, path::Path};

/// Writes the manual pages and shell completions of `programs` to their standard locations under `share_dir`.
///
/// # Errors
/// Fails if a file cannot be written.
pub fn write(programs: &[Command], share_dir: &Path) -> io::Result<()> {
    let manual_dir = share_dir.join("man/man1");
    fs::create_dir_all(&manual_dir)?;
    for program in programs {
        clap_mangen::generate_to(program.clone(), &manual_dir)?;
    }

    let shells = [
        (Shell::Bash, "bash-completion/completions"),
        (Shell::Zsh, "zsh/vendor-completions"),
        (Shell::Fish, "fish/vendor_completions.d"),
    ];

    for (shell, directory) in shells {
        let directory = share_dir.join(directory);
        fs::create_dir_all(&directory)?;
        for mut program in programs.iter().cloned() {
            let name = program.get_name().to_owned();
            let generated_file = generate_to(shell, &mut program, &name, &directory)?;
            if shell == Shell::Bash {
                // Bash looks up completions by the program's name, without an extension.
                fs::rename(generated_file, directory.join(&name))?;
            }
        }
    }

    Ok(())
}
