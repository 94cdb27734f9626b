//! Lets a simulation run whole programs in one thread.
//!
//! The listeners, connectors and system clocks that are created inside [`run_on_machine`] belong to the given simulated
//! [`Machine`]. Production code never calls that function.

use crate::{
    client::{AsyncStream, Dialer},
    env::Clock,
};
use futures::future::BoxFuture;
use std::{cell::RefCell, net::SocketAddr, sync::Arc};

/// A function that serves one connection from the given peer.
pub type Acceptor = Arc<dyn Fn(Box<dyn AsyncStream>, SocketAddr) -> BoxFuture<'static, ()> + Send + Sync>;

/// The network and the clock of a simulated machine.
pub trait Machine: Dialer {
    fn listen(&self, address: SocketAddr, acceptor: Acceptor);

    fn clock(&self) -> Clock;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Machine>>> = const { RefCell::new(None) };
}

/// Runs `work` on `machine`.
pub fn run_on_machine<T>(machine: Arc<dyn Machine>, work: impl FnOnce() -> T) -> T {
    let previous = CURRENT.replace(Some(machine));
    let result = work();
    CURRENT.set(previous);
    result
}

pub(crate) fn current_machine() -> Option<Arc<dyn Machine>> {
    CURRENT.with_borrow(Clone::clone)
}
