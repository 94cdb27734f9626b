//! The build of a program: its version, and the build id that the linker derived from its content.
//!
//! Identical programs have the same build, wherever they were built. The id is read from the program's ELF notes, which is fast for programs
//! of any size. Without an id, the build is the version alone.

use elf::{ElfStream, endian::AnyEndian, note::Note};
use std::{fs::File, io, path::Path, sync::OnceLock};

/// The ELF section with the id.
const NOTE: &str = ".note.gnu.build-id";
/// Hex digits of the id that a build shows.
const DIGITS: usize = 12;

/// The build of the running program, such as `0.1.0+078f2ff431dd`.
pub fn own() -> &'static str {
    static OWN: OnceLock<String> = OnceLock::new();
    // Not by its path: another build may be there by now.
    OWN.get_or_init(|| of(Path::new("/proc/self/exe")).unwrap_or_else(|_| named(&[])))
}

/// The file beside a program that says that a rollout may still take its build back.
pub const ON_TRIAL: &str = "on-trial";

/// Whether the running program has [`ON_TRIAL`] beside it. Asked anew each time. If that cannot be found out, it has.
pub fn is_on_trial() -> bool {
    std::env::current_exe().and_then(|program| program.with_file_name(ON_TRIAL).try_exists()).unwrap_or(true)
}

/// The build of a program file, which must be of this source tree: the version is this crate's.
///
/// # Errors
/// When the file cannot be read or is not a program.
pub fn of(program: &Path) -> io::Result<String> {
    let mut program = ElfStream::<AnyEndian, _>::open_stream(File::open(program)?).map_err(io::Error::other)?;
    let section = program.section_header_by_name(NOTE).map_err(io::Error::other)?.copied();
    let Some(section) = section else { return Ok(named(&[])) };
    let mut notes = program.section_data_as_notes(&section).map_err(io::Error::other)?;
    let id = notes.find_map(|note| if let Note::GnuBuildId(id) = note { Some(id.0) } else { None });
    Ok(named(id.unwrap_or_default()))
}

fn named(id: &[u8]) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let digits = hex::encode(id);
    match digits.get(..DIGITS).unwrap_or(&digits) {
        "" => version.into(),
        digits => format!("{version}+{digits}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_differs_by_its_id_is_another_build() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let own = std::fs::read("/proc/self/exe").expect("this program");
        let (version, id) = super::own().split_once('+').expect("tests are linked with an id");
        assert_eq!((version, id.len()), (env!("CARGO_PKG_VERSION"), DIGITS));
        let id = hex::decode(id).expect("hex digits");
        let at = own.windows(id.len()).position(|bytes| bytes == id).expect("the id is in the program");
        let rebuilt = [&own[..at], &[!own[at]], &own[at + 1..]].concat();
        let file = dir.path().join("program");
        std::fs::write(&file, &own).expect("writable");
        assert_eq!(of(&file).expect("a program"), super::own());
        std::fs::write(&file, rebuilt).expect("writable");
        assert_ne!(of(&file).expect("a program"), super::own());
    }

    #[test]
    fn what_is_no_program_has_no_build_and_one_without_an_id_is_its_version() {
        assert!(of(Path::new("/nowhere")).is_err() && of(Path::new("/etc/hostname")).is_err());
        assert_eq!(named(&[]), env!("CARGO_PKG_VERSION"));
    }
}
