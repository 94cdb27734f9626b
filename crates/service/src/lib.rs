//! Infrastructure shared by all servers: environment, build, configuration, telemetry, TLS, HTTP server and client,
//! settings, background jobs and shutdown.
//!
//! This crate does not depend on S3, storage or routing.

pub mod access;
pub mod auth;
pub mod budgets;
pub mod buffers;
pub mod build;
pub mod cipher;
pub mod client;
pub mod config;
pub mod delegation;
pub mod durable;
pub mod durable_dir;
pub mod env;
pub mod fail_point;
pub mod faults;
pub mod health;
pub mod http;
#[cfg(debug_assertions)]
pub mod injected_bug;
pub mod isolation;
pub mod jobs;
pub mod limits;
pub mod open_files;
pub mod reload;
pub mod secret_file;
pub mod server_upgrade;
pub mod settings;
pub mod shutdown;
pub mod simulated_machine;
pub mod simulated_wait;
pub mod telemetry;
pub mod tls;

pub use env::Env;
