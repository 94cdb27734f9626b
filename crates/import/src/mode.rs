//! Whether a pass over settings or identities may read and change the destination.

use crate::Destination;

#[derive(Clone, Copy)]
pub enum Mode<'d> {
    /// Reports what cannot be imported. There is no key for the destination.
    Plan,
    /// Makes the destination equal to the source.
    Apply(&'d Destination),
    /// Reports what `Apply` would change.
    Compare(&'d Destination),
}

impl<'d> Mode<'d> {
    pub(crate) fn destination(self) -> Option<&'d Destination> {
        match self {
            Self::Plan => None,
            Self::Apply(destination) | Self::Compare(destination) => Some(destination),
        }
    }
}
