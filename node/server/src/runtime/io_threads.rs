//! Carries events from the connections to the event loop, and commands back, with or without I/O
//! threads.
//!
//! Shape: both travel in batches, because each message between threads can cost a wake-up. A batch
//! of events has all that an I/O thread has read while the main thread was busy. A batch of
//! commands has those of one iteration of the event loop.
//! Invariants:
//! - The main thread never waits for an I/O thread.
//! - The queue of events is bounded. While it is full, connections are not read, and flow control
//!   slows their other ends. Gossip has a channel of its own.
//! - The queue of commands is bounded by what it carries. A response belongs to an open request of
//!   that thread's connections, which their limits bound. Requests to other nodes are refused above
//!   `CALL_BYTES_MAX`. Gossip and the other commands are few.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::select;
use shoal_protocol::peer::{PeerCall, PeerRequest};
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::network::{Network, NetworkCommand, NetworkParts, SharedNetwork};
use crate::connection::command::{Command, OutboxId};
use crate::connection::event::Event;
use crate::os::clock::CpuTime;

/// The event loop's access to the connections.
pub(super) enum Io {
    /// They run on the main thread.
    Local {
        network: Box<Network>,
        events: mpsc::Receiver<Event>,
    },
    Threads {
        threads: Vec<IoHandle>,
        batches: mpsc::Receiver<Vec<Event>>,
    },
}

/// The main thread's end of the queue of one I/O thread. Dropping it ends that thread at once.
pub(super) struct IoHandle {
    /// The commands that the next `flush` sends.
    unsent: CommandBatch,
    batches: mpsc::UnboundedSender<CommandBatch>,
    /// The `call_bytes` of the batches that are sent and not performed.
    queued_call_bytes: Arc<AtomicUsize>,
}

/// The other end, which an I/O thread runs.
pub(super) struct IoThread {
    commands: mpsc::UnboundedReceiver<CommandBatch>,
    queued_call_bytes: Arc<AtomicUsize>,
    events: mpsc::Sender<Vec<Event>>,
}

#[derive(Default)]
struct CommandBatch {
    commands: Vec<QueuedCommand>,
    /// About the memory of the requests to other nodes among them.
    call_bytes: usize,
}

#[allow(clippy::large_enum_variant, reason = "nearly all are of the large one")]
enum QueuedCommand {
    Connection(OutboxId, Command),
    Network(NetworkCommand),
    /// Let the connections close, and end the thread.
    Finish,
}

impl Io {
    /// Starts the connections on the current thread.
    pub(super) fn local(parts: NetworkParts, shared: &SharedNetwork) -> Self {
        let (network, events) = Network::start(parts, shared);
        Self::Local { network: Box::new(network), events }
    }

    /// Creates the queues of `count` I/O threads. The caller runs each `IoThread`.
    pub(super) fn threads(count: usize) -> (Self, Vec<IoThread>) {
        let (events, batches) = mpsc::channel(count);
        let connect = |_| {
            let (sender, commands) = mpsc::unbounded_channel();
            let queued_call_bytes = Arc::<AtomicUsize>::default();
            let handle = IoHandle {
                unsent: CommandBatch::default(),
                batches: sender,
                queued_call_bytes: Arc::clone(&queued_call_bytes),
            };
            (handle, IoThread { commands, queued_call_bytes, events: events.clone() })
        };
        let (threads, others) = (0..count).map(connect).unzip();
        (Self::Threads { threads, batches }, others)
    }

    /// Waits for events, and appends them to `out`. The future can be dropped without a loss.
    pub(super) async fn receive(&mut self, out: &mut Vec<Event>) {
        match self {
            Self::Local { events, .. } => _ = events.recv_many(out, BATCH_COUNT_MAX).await,
            Self::Threads { batches, .. } => match batches.recv().await {
                Some(mut batch) => out.append(&mut batch),
                None => out.push(Event::Panicked),
            },
        }
    }

    /// Appends the events that have arrived, until `out` has a full batch.
    pub(super) fn receive_arrived(&mut self, out: &mut Vec<Event>) {
        match self {
            Self::Local { events, .. } => fill_batch(events, out),
            Self::Threads { batches, .. } => {
                while out.len() < BATCH_COUNT_MAX
                    && let Ok(mut batch) = batches.try_recv()
                {
                    out.append(&mut batch);
                }
            }
        }
    }

    /// Gives a command to a connection. An I/O thread gets it with the next `flush`.
    pub(super) fn send(&mut self, to: impl Into<OutboxId>, command: Command) {
        let id = to.into();
        match self {
            Self::Local { network, .. } => network.perform(id, command),
            Self::Threads { threads, .. } => {
                let unsent = &mut threads[id.thread()].unsent;
                if let Command::Call { call, .. } = &command {
                    unsent.call_bytes += call_bytes(call);
                }
                unsent.commands.push(QueuedCommand::Connection(id, command));
            }
        }
    }

    /// Returns whether the thread of a link can take a further request for another node.
    pub(super) fn has_capacity(&self, link: OutboxId) -> bool {
        let Self::Threads { threads, .. } = self else { return true };
        let thread = &threads[link.thread()];
        thread.queued_call_bytes.load(Relaxed) + thread.unsent.call_bytes < CALL_BYTES_MAX
    }

    /// Gives a command to the networks of all threads.
    pub(super) fn broadcast(&mut self, command: NetworkCommand) {
        match self {
            Self::Local { network, .. } => network.perform_network_command(command),
            Self::Threads { threads, .. } => {
                for thread in threads {
                    thread.unsent.commands.push(QueuedCommand::Network(command.clone()));
                }
            }
        }
    }

    /// Sends each I/O thread its commands.
    pub(super) fn flush(&mut self) {
        let Self::Threads { threads, .. } = self else { return };
        for thread in threads.iter_mut().filter(|thread| !thread.unsent.commands.is_empty()) {
            let batch = std::mem::take(&mut thread.unsent);
            thread.queued_call_bytes.fetch_add(batch.call_bytes, Relaxed);
            // If the thread has ended, `Event::Panicked` is on its way.
            let _ = thread.batches.send(batch);
        }
    }

    /// Lets the connections close, at the end of a graceful stop. I/O threads do that by
    /// themselves, and end afterwards.
    pub(super) async fn finish(mut self) {
        match self {
            Self::Local { network, events: _open } => network.finish().await,
            Self::Threads { ref mut threads, .. } => {
                for thread in threads {
                    thread.unsent.commands.push(QueuedCommand::Finish);
                }
                self.flush();
            }
        }
    }
}

impl IoThread {
    /// Runs a network on the current thread, until the main thread ends it.
    pub(super) async fn run(self, parts: NetworkParts, shared: &SharedNetwork, mut cpu: CpuTime) {
        let Self { mut commands, queued_call_bytes, events: batches } = self;
        let (mut network, events) = Network::start(parts, shared);
        spawn_local(async move {
            loop {
                cpu.lap();
                sleep(CPU_TIME_PERIOD).await;
            }
        });

        let perform = async {
            while let Some(batch) = commands.recv().await {
                for command in batch.commands {
                    match command {
                        QueuedCommand::Connection(id, command) => network.perform(id, command),
                        QueuedCommand::Network(command) => network.perform_network_command(command),
                        QueuedCommand::Finish => return network.finish().await,
                    }
                }
                queued_call_bytes.fetch_sub(batch.call_bytes, Relaxed);
            }
        };
        // Commands are performed also while the events wait for the main thread.
        select(pin!(perform), pin!(forward(events, batches))).await;
    }
}

/// Sends the events of this thread's connections to the main thread. It never returns, because the
/// commands decide when the thread ends.
async fn forward(mut events: mpsc::Receiver<Event>, batches: mpsc::Sender<Vec<Event>>) {
    loop {
        let mut batch = Vec::new();
        events.recv_many(&mut batch, BATCH_COUNT_MAX).await;

        // An error means that the event loop has ended.
        let Ok(place) = batches.reserve().await else { return pending().await };
        // Further events may have come while the queue was full.
        fill_batch(&mut events, &mut batch);
        place.send(batch);
    }
}

fn fill_batch(events: &mut mpsc::Receiver<Event>, batch: &mut Vec<Event>) {
    while batch.len() < BATCH_COUNT_MAX
        && let Ok(event) = events.try_recv()
    {
        batch.push(event);
    }
}

/// Returns about how much memory a request takes in the queue.
fn call_bytes(call: &PeerCall) -> usize {
    let written_bytes = match &call.request {
        PeerRequest::Replica(request) => request.written_bytes().unwrap_or(0),
        PeerRequest::Node(_) | PeerRequest::Repair(_) => 0,
    };
    size_of::<QueuedCommand>() + written_bytes
}

/// How often an I/O thread adds its processor time to the metric.
const CPU_TIME_PERIOD: Duration = Duration::from_secs(1);
/// Most events in a batch. Guess: about as many small writes as one sync of the WAL covers. Larger
/// batches make iterations longer, which delays every request in them. Smaller ones need more syncs
/// and wake-ups.
pub(super) const BATCH_COUNT_MAX: usize = 1_024;
/// Most memory of the requests to other nodes that wait for an I/O thread. It is reached only if
/// that thread does not run. A smaller limit would refuse the writes of a single busy iteration.
const CALL_BYTES_MAX: usize = 256 << 20;

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, NodeId, RequestId};
    use shoal_protocol::peer::{ApplyCause, ReplicaRequest};

    use super::*;

    #[test]
    fn a_thread_that_does_not_run_gets_a_bounded_queue_and_holds_up_no_other_thread() {
        let (mut io, _stalled) = Io::threads(2);
        let link = OutboxId(0);
        let other_link = OutboxId(1);
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
        let delta = Bytes::from(vec![0; 1 << 20]);
        let write = ReplicaRequest::Apply { place, delta, cause: ApplyCause::Write };
        let call = PeerCall::new(Duration::ZERO, None, PeerRequest::Replica(write));

        let mut sent_count = 0;
        while io.has_capacity(link) {
            let call = call.clone();
            io.send(
                link,
                Command::Call { to: NodeId(2), request: RequestId(1), call, parent: None },
            );
            io.flush();
            sent_count += 1;
            assert!(sent_count <= CALL_BYTES_MAX >> 20);
        }
        assert!(io.has_capacity(other_link));
    }
}
