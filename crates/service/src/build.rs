//! Identifies the build of a program: its version, and the build id that the linker derived from its content.
//!
//! Identical programs have the same build id, wherever they were built. The id is read from the program's ELF notes,
//! which is fast for programs of any size. A program without an id is identified by its version alone.

use elf::{ElfStream, endian::AnyEndian, note::Note};
use std::{fs::File, io, path::Path, sync::OnceLock};

/// The ELF section with the id.
const BUILD_ID_SECTION: &str = ".note.gnu.build-id";
/// The number of hex digits of the id that appear in a build's name.
const BUILD_ID_DIGITS: usize = 12;

/// The build of the running program, such as `0.1.0+078f2ff431dd`.
pub fn current_build() -> &'static str {
    static CURRENT: OnceLock<String> = OnceLock::new();
    // Read `/proc/self/exe` rather than the program's path, because another build may have been installed at that path
    // by now.
    CURRENT.get_or_init(|| build_of_program(Path::new("/proc/self/exe")).unwrap_or_else(|_| format_build(&[])))
}

/// The name of a marker file. If it exists next to a program, a rollout may still roll back that program's build.
pub const ON_TRIAL_FILE: &str = "on-trial";

/// Returns whether [`ON_TRIAL_FILE`] exists next to the running program, or, in a standalone server, whether its
/// [upgrade](crate::server_upgrade) is unfinished. The result is not cached. Returns true if the check fails.
pub fn is_on_trial() -> bool {
    if let Some(upgrade) = crate::server_upgrade::current() {
        return !upgrade.is_finished();
    }
    std::env::current_exe().and_then(|program| program.with_file_name(ON_TRIAL_FILE).try_exists()).unwrap_or(true)
}

/// Returns the build of a program file. The program must come from this source tree, because the version is taken from
/// this crate.
///
/// # Errors
/// Fails if the file cannot be read or is not a program.
pub fn build_of_program(program: &Path) -> io::Result<String> {
    let mut program = ElfStream::<AnyEndian, _>::open_stream(File::open(program)?).map_err(io::Error::other)?;
    let section = program.section_header_by_name(BUILD_ID_SECTION).map_err(io::Error::other)?.copied();
    let Some(section) = section else { return Ok(format_build(&[])) };
    let mut notes = program.section_data_as_notes(&section).map_err(io::Error::other)?;
    let id = notes.find_map(|note| if let Note::GnuBuildId(id) = note { Some(id.0) } else { None });
    Ok(format_build(id.unwrap_or_default()))
}

fn format_build(id: &[u8]) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let digits = hex::encode(id);
    match digits.get(..BUILD_ID_DIGITS).unwrap_or(&digits) {
        "" => version.into(),
        digits => format!("{version}+{digits}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_build_id_is_a_different_build() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let program_bytes = std::fs::read("/proc/self/exe").expect("this program");
        let (version, id) = super::current_build().split_once('+').expect("tests are linked with an id");
        assert_eq!((version, id.len()), (env!("CARGO_PKG_VERSION"), BUILD_ID_DIGITS));

        let id = hex::decode(id).expect("hex digits");
        let offset = program_bytes.windows(id.len()).position(|bytes| bytes == id).expect("the id is in the program");
        let program_with_other_id =
            [&program_bytes[..offset], &[!program_bytes[offset]], &program_bytes[offset + 1..]].concat();
        let file = dir.path().join("program");
        std::fs::write(&file, &program_bytes).expect("writable");
        assert_eq!(build_of_program(&file).expect("a program"), super::current_build());
        std::fs::write(&file, program_with_other_id).expect("writable");
        assert_ne!(build_of_program(&file).expect("a program"), super::current_build());
    }

    #[test]
    fn non_elf_file_is_rejected_and_build_without_id_is_the_version() {
        assert!(
            build_of_program(Path::new("/nowhere")).is_err() && build_of_program(Path::new("/etc/hostname")).is_err()
        );
        assert_eq!(format_build(&[]), env!("CARGO_PKG_VERSION"));
    }
}
