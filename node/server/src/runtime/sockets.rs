//! The sockets of a node: one port number, for QUIC over UDP and for HTTP over TCP.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use socket2::SockRef;

use super::server::StartError;
use crate::quic::endpoint;

/// Both sockets, bound to the same address.
pub struct Sockets {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
}

/// The sockets of one thread.
pub(crate) struct ThreadSockets {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
    /// A port from which the node dials, for the first of several threads. On the shared port, the
    /// responses could reach another thread.
    pub(crate) dialing: Option<UdpSocket>,
}

impl Sockets {
    /// Binds both sockets. Port 0 chooses a port that is free for both.
    ///
    /// # Errors
    /// `StartError::PortInUse` or `StartError::Listen`.
    pub fn bind(listen: SocketAddr) -> Result<Self, StartError> {
        let mut tries = if listen.port() == 0 { FREE_PORT_TRIES } else { 1 };
        loop {
            tries -= 1;
            let udp =
                endpoint::bind(listen, false).map_err(|error| refused("UDP", listen, error))?;
            let address = udp.local_addr().map_err(|error| refused("UDP", listen, error))?;
            match listen_on(address) {
                Ok(tcp) => return Ok(Self { udp, tcp }),
                // The port was free for UDP, but not for TCP.
                Err(_) if tries > 0 => {}
                Err(error) => return Err(refused("TCP", address, error)),
            }
        }
    }

    /// Returns sockets for `count` threads, which share the port. Sharing is turned on only here,
    /// after `bind`, so that a second node on the same port still gets an error.
    pub(crate) fn divide(self, count: u8) -> io::Result<Vec<ThreadSockets>> {
        let Self { udp, tcp } = self;
        if count == 1 {
            return Ok(vec![ThreadSockets { udp, tcp, dialing: None }]);
        }
        let address = udp.local_addr()?;
        endpoint::share_port(&SockRef::from(&udp))?;
        let others =
            (1..count).map(|_| endpoint::bind(address, true)).collect::<io::Result<Vec<_>>>()?;
        // Drop the packets that came while there was only one socket. The rest of their handshakes
        // could reach another thread. Their senders will repeat them.
        for _ in 0..EARLY_PACKETS_MAX {
            if udp.recv(&mut [0]).is_err() {
                break;
            }
        }

        let mut any_port = address;
        any_port.set_port(0);
        let mut dialing = Some(endpoint::bind(any_port, false)?);
        let of_thread =
            |udp| Ok(ThreadSockets { udp, tcp: tcp.try_clone()?, dialing: dialing.take() });
        [udp].into_iter().chain(others).map(of_thread).collect()
    }

    /// Returns the address that the sockets have.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }
}

fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    SockRef::from(&listener).listen(BACKLOG_COUNT)?;
    Ok(listener)
}

fn refused(transport: &'static str, address: SocketAddr, error: io::Error) -> StartError {
    if error.kind() == io::ErrorKind::AddrInUse {
        StartError::PortInUse { transport, address }
    } else {
        StartError::Listen { address, error }
    }
}

/// Most attempts to find a port that is free for UDP and TCP. A second attempt is rarely needed.
const FREE_PORT_TRIES: u32 = 32;
/// Connections that wait to be accepted. With the usual 128, a burst makes others repeat their
/// first packet after a second.
const BACKLOG_COUNT: i32 = 4_096;
/// Most packets that are dropped because they came before all sockets were bound.
const EARLY_PACKETS_MAX: usize = 4_096;
