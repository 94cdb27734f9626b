//! The oldest release from which a fleet can upgrade while it runs, and the storage formats of that release.
//!
//! A Raft group with an older format serves nothing until it has raised its format to the floor. So only `apply` and
//! the decoders know about older formats, and all other code may use everything that the floor has.

pub const FLOOR_RELEASE: &str = "0.1.0";
pub const INDEX_FORMAT_FLOOR: u8 = 15;
pub const DIRECTORY_FORMAT_FLOOR: u8 = 13;

/// The format that a feature needs. Until an upgrade is finished, a group keeps its earlier format.
///
/// Declare a gate as a constant in the crate's `upgrade` module. A gate at or below the floor then does not compile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gate(u8);

impl Gate {
    pub const fn index_format(format: u8) -> Self {
        assert!(format > INDEX_FORMAT_FLOOR, "every cell that serves has this format, so delete the gate");
        Self(format)
    }

    pub const fn directory_format(format: u8) -> Self {
        assert!(format > DIRECTORY_FORMAT_FLOOR, "every directory that serves has this format, so delete the gate");
        Self(format)
    }

    pub const fn is_open_at(self, group_format: u8) -> bool {
        group_format >= self.0
    }
}
