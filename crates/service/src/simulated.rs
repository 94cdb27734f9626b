//! Lets a simulation run whole programs in one thread.
//!
//! While a thread has [entered](enter) a [`Machine`], the listeners, connectors and system clocks that it creates belong to that machine. No program of
//! the product enters one.

use crate::{
    client::{Dial, Line},
    env::Clock,
};
use futures::future::BoxFuture;
use std::{cell::RefCell, net::SocketAddr, sync::Arc};

/// Serves a connection from the given peer.
pub type Acceptor = Arc<dyn Fn(Box<dyn Line>, SocketAddr) -> BoxFuture<'static, ()> + Send + Sync>;

/// The network and the clock of a simulated machine.
pub trait Machine: Dial {
    fn listen(&self, address: SocketAddr, acceptor: Acceptor);

    fn clock(&self) -> Clock;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Machine>>> = const { RefCell::new(None) };
}

/// Runs `work` on `machine`.
pub fn enter<T>(machine: Arc<dyn Machine>, work: impl FnOnce() -> T) -> T {
    let before = CURRENT.replace(Some(machine));
    let result = work();
    CURRENT.set(before);
    result
}

pub(crate) fn current() -> Option<Arc<dyn Machine>> {
    CURRENT.with_borrow(Clone::clone)
}
