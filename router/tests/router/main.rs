//! Tests a router with fake cells and a fake control plane, over real sockets.

mod endpoint;
mod forwarding;
mod isolation;
mod minio;
mod proxies;
mod relay;
mod retrying;
mod settings;
mod support;
mod tls;
