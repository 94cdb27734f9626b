//! Tests a router with fake cells and a fake control plane, over real sockets.

mod containing;
mod endpoint;
mod forwarding;
mod proxies;
mod relay;
mod retrying;
mod settings;
mod support;
mod tls;
