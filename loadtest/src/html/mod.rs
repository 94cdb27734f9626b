//! HTML reports: one file with verdict, criteria and plots, without scripts or external resources.

mod page;
pub mod plot;
mod sections;

pub use sections::{render_certification_report, render_load_report};
