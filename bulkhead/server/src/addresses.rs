//! Chooses the addresses of the server's listeners.

use crate::environment::Environment;
use anyhow::{Context as _, bail, ensure};
use bulkhead_cli::server::ServerOptions;
use bulkhead_hosting::{protocol::ports, server_state::InternalAddresses};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};

/// The listeners that clients use.
#[derive(Debug, Clone, Copy)]
pub struct PublicAddresses {
    pub s3: SocketAddr,
    pub console: ConsoleAddress,
    pub metrics: Option<SocketAddr>,
}

#[derive(Debug, Clone, Copy)]
pub enum ConsoleAddress {
    Off,
    /// Applies unless the fleet file configures the console.
    Default(SocketAddr),
    Specified(SocketAddr),
}

/// Finds free ports, and holds them until it is dropped so that none is chosen twice.
#[derive(Default)]
pub struct PortFinder {
    listeners: Vec<TcpListener>,
}

impl PortFinder {
    fn bind(&mut self, address: SocketAddr) -> std::io::Result<SocketAddr> {
        let listener = TcpListener::bind(address)?;
        let bound_address = listener.local_addr()?;
        self.listeners.push(listener);
        Ok(bound_address)
    }

    /// Also leaves a connection to the port in TIME_WAIT. For the next minute, the kernel then does not assign the port
    /// to another socket, but the server can bind it.
    fn bind_any_port(&mut self, ip: IpAddr) -> std::io::Result<SocketAddr> {
        let listener = TcpListener::bind((ip, 0))?;
        let address = listener.local_addr()?;
        let client = TcpStream::connect(address)?;
        // The side that closes first enters TIME_WAIT.
        drop(listener.accept()?);
        drop(client);

        self.listeners.push(listener);
        Ok(address)
    }

    fn require(&mut self, address: SocketAddr, option: &str) -> anyhow::Result<SocketAddr> {
        self.bind(address).map_err(|error| anyhow::anyhow!("cannot listen on {address}: {error}; change {option}"))
    }

    /// Returns `address` if it is free. If it is taken or its port is 0, returns any free port at its IP address.
    fn prefer(&mut self, address: SocketAddr) -> anyhow::Result<SocketAddr> {
        let result = match address.port() {
            0 => self.bind_any_port(address.ip()),
            _ => self.bind(address).or_else(|_| self.bind_any_port(address.ip())),
        };
        result.with_context(|| format!("cannot listen on {}", address.ip()))
    }

    pub fn public(&mut self, options: &ServerOptions, environment: &Environment) -> anyhow::Result<PublicAddresses> {
        let default_ip = if options.public { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let s3 = match options.address.as_ref().or(environment.address.as_ref()) {
            Some(text) => parse(text, "--address")?,
            None => SocketAddr::new(default_ip.into(), ports::ROUTER_S3),
        };
        let s3 = self.require(s3, "--address")?;

        let metrics = options.metrics_address.as_ref().map(|text| parse(text, "--metrics-address")).transpose()?;
        let metrics = metrics.map(|address| self.require(address, "--metrics-address")).transpose()?;

        let console = match options.console_address.as_ref().or(environment.console_address.as_ref()) {
            Some(text) if text == "off" => ConsoleAddress::Off,
            Some(text) => {
                ConsoleAddress::Specified(self.require(parse(text, "--console-address")?, "--console-address")?)
            }
            None => ConsoleAddress::Default(self.prefer(SocketAddr::new(s3.ip(), s3.port().wrapping_add(1)))?),
        };
        Ok(PublicAddresses { s3, console, metrics })
    }

    /// Chooses the internal addresses. A server with a fleet address has the ports that other hosts expect. Any other
    /// server has arbitrary ports on the loopback interface, so that several servers can share a machine.
    pub fn internal(
        &mut self,
        fleet_address: Option<IpAddr>,
        previous: Option<InternalAddresses>,
    ) -> anyhow::Result<InternalAddresses> {
        let ip = fleet_address.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let previous = previous.filter(|previous| previous.api.ip() == ip);
        let mut choose = |select: fn(InternalAddresses) -> SocketAddr, host_port: Option<u16>| match host_port
            .filter(|_| fleet_address.is_some())
        {
            Some(port) => self.require(SocketAddr::new(ip, port), "--fleet-address, or free that port"),
            None => self.prefer(previous.map_or(SocketAddr::new(ip, 0), select)),
        };

        let [node_s3, node_admin, node_peer] = ports::of_node(0);
        Ok(InternalAddresses {
            api: choose(|addresses| addresses.api, Some(ports::CONTROL_PLANE_API))?,
            control_plane_peer: choose(|addresses| addresses.control_plane_peer, Some(ports::CONTROL_PLANE_PEER))?,
            enrolment: choose(|addresses| addresses.enrolment, Some(ports::ENROLMENT))?,
            node_s3: choose(|addresses| addresses.node_s3, Some(node_s3))?,
            node_admin: choose(|addresses| addresses.node_admin, Some(node_admin))?,
            node_peer: choose(|addresses| addresses.node_peer, Some(node_peer))?,
            router_admin: choose(|addresses| addresses.router_admin, None)?,
        })
    }
}

/// Returns the address at which other hosts reach the server, if any. `permanent` is set once hosts may depend on it.
pub fn fleet_address(specified: Option<IpAddr>, permanent: Option<IpAddr>) -> anyhow::Result<Option<IpAddr>> {
    if let Some(ip) = specified {
        let is_usable = !ip.is_loopback() && !ip.is_unspecified() && !ip.is_multicast();
        ensure!(is_usable, "--fleet-address is {ip}, but must be an address at which other machines reach this one");
    }

    match (specified, permanent) {
        (Some(specified), Some(permanent)) if specified != permanent => {
            bail!("--fleet-address is {specified}, but the other hosts know this server as {permanent}")
        }
        _ => Ok(specified.or(permanent)),
    }
}

/// Parses `HOST:PORT`. Without a host, the address is on all interfaces.
fn parse(text: &str, option: &str) -> anyhow::Result<SocketAddr> {
    let resolved = match text.strip_prefix(':') {
        Some(port) => port.parse().ok().map(|port| SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port)),
        None => text.to_socket_addrs().ok().and_then(|addresses| addresses.min_by_key(SocketAddr::is_ipv6)),
    };
    resolved.with_context(|| format!("{option} is {text:?}, but must be :PORT or HOST:PORT, such as :9000"))
}

/// Returns an address at which this machine reaches a listener.
pub fn local_address(listener: SocketAddr) -> SocketAddr {
    let ip = match listener.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listener.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_port_that_is_taken_is_replaced() {
        let mut other_server = PortFinder::default();
        let taken = other_server.internal(None, None).expect("free ports");
        let chosen = PortFinder::default().internal(None, Some(taken)).expect("free ports");
        assert_ne!(chosen.api, taken.api);
    }

    #[test]
    fn internal_port_stays_reserved_until_a_first_start_listens() {
        let address = PortFinder::default().internal(None, None).expect("free ports").api;

        // Unlike a listener, this socket does not set SO_REUSEADDR.
        let other_socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        assert_eq!(other_socket.bind(address).map_err(|error| error.kind()), Err(std::io::ErrorKind::AddrInUse));
        TcpListener::bind(address).expect("the server can listen");
    }

    #[test]
    fn fleet_address_cannot_change_once_hosts_depend_on_it() {
        let [first, second] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().ok());
        assert_eq!(fleet_address(None, first).expect("remembered"), first);
        assert!(fleet_address(second, first).is_err());
        assert!(fleet_address(Some(Ipv4Addr::LOCALHOST.into()), None).is_err());
    }
}
