//! The QUIC transport: the endpoint, and the limits on what handshakes and packets may cost.

pub(crate) mod endpoint;
pub mod faults;
pub(crate) mod handshakes;
pub(crate) mod packets;
pub(crate) mod windows;
