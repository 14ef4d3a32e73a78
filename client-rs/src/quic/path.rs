//! Closes a connection whose packets no longer reach its node, as after a NAT has changed the
//! client's port.
//!
//! Shape: QUIC acknowledges packets at once, however long a request takes. If it does not, a second
//! handshake probes the node.
//! Source: docs/design/wire.md#silent-connections.
//! Invariant: a connection is closed only if its node responds to the probe and not on the
//! connection. So a node that only pauses keeps its connections, and the outcomes of their requests
//! stay known.

use std::time::Duration;

use quinn::{ClientConfig, Connection, Endpoint, VarInt};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::pin::NODE_SERVER_NAME;
use crate::transport::NetworkPath;

#[derive(Debug)]
pub(super) struct MonitoredPath {
    connection: Connection,
    monitor: AbortHandle,
}

impl MonitoredPath {
    pub(super) fn start(connection: Connection, endpoint: Endpoint, config: ClientConfig) -> Self {
        let monitor = tokio::spawn(monitor(connection.clone(), endpoint, config)).abort_handle();
        Self { connection, monitor }
    }
}

impl NetworkPath for MonitoredPath {
    fn shortest_trip(&self) -> Duration {
        self.connection.stats().path.min_rtt
    }
}

impl Drop for MonitoredPath {
    fn drop(&mut self) {
        self.monitor.abort();
    }
}

async fn monitor(connection: Connection, endpoint: Endpoint, config: ClientConfig) {
    let sent_count = || {
        let frames = connection.stats().frame_tx;
        frames.stream + frames.ping + frames.immediate_ack
    };
    let received_count = || connection.stats().udp_rx.datagrams;

    while connection.close_reason().is_none() {
        let sent = sent_count();
        let received = received_count();
        let is_silent = || received_count() == received && connection.close_reason().is_none();
        sleep(CHECK_EVERY).await;
        // Silence is suspicious only if this side has sent something that needs an acknowledgement.
        if sent_count() == sent || !is_silent() {
            continue;
        }

        // The mean round trip would include earlier pauses of the node.
        let round_trip = connection.stats().path.min_rtt;
        sleep(SILENCE_MAX + 4 * round_trip).await;
        while is_silent() {
            let Ok(probe) = endpoint.connect_with(
                config.clone(),
                connection.remote_address(),
                NODE_SERVER_NAME,
            ) else {
                return;
            };
            match timeout(PROBE_TIMEOUT, probe).await {
                Ok(Ok(_probe)) => {
                    // A node that has just woken up may respond to the probe first.
                    sleep(CHECK_EVERY + round_trip).await;
                    if is_silent() {
                        connection.close(VarInt::from_u32(0), b"path lost");
                    }
                }
                Ok(Err(_)) => sleep(PROBE_TIMEOUT).await,
                Err(_elapsed) => {}
            }
        }
    }
}

/// Interval between two checks: several times the longest delay of an acknowledgement, which is 25
/// ms.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Silence before a probe. Guess: a few retransmissions, and longer than the usual pauses of a busy
/// node. Less causes needless handshakes, and more lets requests wait longer on a dead path.
const SILENCE_MAX: Duration = Duration::from_millis(300);
/// Time for one probe, and so the interval between two.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
