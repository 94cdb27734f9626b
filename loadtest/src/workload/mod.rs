//! Object content that can be verified from its key and version alone.

pub mod content;

pub use content::ObjectContent;
