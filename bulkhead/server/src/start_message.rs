//! Tells people and supervisors that the server is ready.

use crate::{addresses::local_address, root_account};
use bulkhead_hosting::host_dir::HostDir;
use bulkhead_router::config::Config;
use std::net::SocketAddr;

fn url(address: SocketAddr, has_tls: bool) -> String {
    format!("{}://{}", if has_tls { "https" } else { "http" }, local_address(address))
}

/// The content of the ready file: the URL of S3, and that of the console if there is one.
pub fn ready_file_text(router: &Config) -> String {
    let console_line = router.console.as_ref().map(|console| url(console.listen, console.tls) + "\n");
    format!("{}\n{}", url(router.s3, false), console_line.unwrap_or_default())
}

/// Returns the lines that are logged. They contain no secret.
pub fn lines(router: &Config, host_dir: &HostDir, has_node: bool) -> Vec<String> {
    let describe = |name: &str, address: SocketAddr, has_tls: bool| {
        let scope = match address.ip() {
            ip if ip.is_unspecified() => " (and on all other interfaces)",
            ip if ip.is_loopback() => " (only from this machine; see --public)",
            _ => "",
        };
        format!("{name}: {}{scope}", url(address, has_tls))
    };

    let mut lines = vec!["Bulkhead is ready.".to_owned(), describe("S3", router.s3, false)];
    lines.extend(router.s3_tls.as_ref().map(|tls| describe("S3", tls.listen, true)));
    lines.extend(router.console.as_ref().map(|console| describe("Console", console.listen, console.tls)));

    let credentials_file = root_account::generated_credentials_file(host_dir);
    if credentials_file.exists() {
        lines.push(format!("The root credentials are in {}.", credentials_file.display()));
    }
    if has_node {
        lines.push(
            "This standalone server keeps one copy of your data, and does not survive the loss of its disk.".into(),
        );
    }
    lines.push("To check it, run: bulkhead health".into());
    lines
}
