//! Runs QUIC so that a flood of datagrams takes neither all memory nor all time.
//!
//! Shape: quinn reads the socket as fast as it can, and puts each datagram into a channel without a
//! limit. So the socket gives it only `ROUND_BYTES` in each round through the thread's tasks, and
//! the rest waits in a `FairQueue`.
//! The runtime also starts the task of each connection, so the node can end it (`task`).
//! Source: docs/design/admission.md#connections.
//! Invariant: the task of a connection empties its channel whenever it runs, so the channels hold
//! the datagrams of one round at most.

use std::cell::Cell;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use tokio::task::coop::unconstrained;
use tokio::task::{JoinHandle, yield_now};

use super::fair_queue::{FairQueue, has_handshake, weight};
use crate::quic::faults;

/// Tokio, with fair sockets.
#[derive(Debug)]
pub(crate) struct FairRuntime;

#[derive(Debug)]
struct FairSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    intake: Mutex<SocketIntake>,
}

#[derive(Debug, Default)]
struct SocketIntake {
    /// The weight of the datagrams that QUIC has got in this round.
    passed: usize,
    queue: FairQueue,
}

thread_local! {
    /// quinn starts the task of a connection itself, and does not return it.
    static LAST_TASK: Cell<Option<JoinHandle<()>>> = const { Cell::new(None) };
}

impl FairRuntime {
    /// Returns the last task that QUIC has started on this thread.
    pub(super) fn take_last_task() -> Option<JoinHandle<()>> {
        LAST_TASK.take()
    }
}

impl Runtime for FairRuntime {
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        // Otherwise a connection would take only 128 datagrams from its channel at a time.
        LAST_TASK.set(Some(tokio::spawn(unconstrained(task))));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        faults::wrap(Arc::new(FairSocket {
            socket: TokioRuntime.wrap_udp_socket(socket)?,
            intake: Mutex::default(),
        }))
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

impl FairSocket {
    /// Moves datagrams from the kernel into the queue. A full buffer in the kernel would drop those
    /// of all senders.
    fn fill(
        &self,
        queue: &mut FairQueue,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> io::Result<()> {
        for _ in 0..ROUND_READS_COUNT {
            let Poll::Ready(count) = self.socket.poll_recv(cx, buffers, metas)? else { break };
            for (meta, buffer) in metas[..count].iter().zip(&*buffers) {
                queue.push(*meta, buffer);
            }
        }
        Ok(())
    }
}

impl SocketIntake {
    /// Moves datagrams from the queue into the buffers. Returns how many buffers it has filled.
    fn pass(&mut self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> usize {
        let mut count = 0;
        while count < buffers.len().min(metas.len())
            && self.passed < ROUND_BYTES
            && let Some(batch) = self.queue.pop()
        {
            buffers[count][..batch.bytes.len()].copy_from_slice(&batch.bytes);
            metas[count] = batch.meta;
            self.passed += weight(&batch.meta);
            count += 1;
        }
        count
    }
}

impl AsyncUdpSocket for FairSocket {
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let intake = &mut *self.intake.lock().unwrap_or_else(PoisonError::into_inner);
        if intake.passed >= ROUND_BYTES {
            intake.passed = 0;
            // This wakes the task when the round has ended.
            let _ = pin!(yield_now()).poll(cx);
            return Poll::Pending;
        }

        // The usual case: nothing waits, and the datagrams go straight to QUIC.
        if intake.queue.is_empty() {
            let Poll::Ready(count) = self.socket.poll_recv(cx, buffers, metas)? else {
                intake.passed = 0;
                return Poll::Pending;
            };
            let received = || metas[..count].iter().zip(&*buffers);
            let passed = intake.passed + metas[..count].iter().map(weight).sum::<usize>();
            if passed < ROUND_BYTES && !received().any(|(meta, buffer)| has_handshake(meta, buffer))
            {
                intake.passed = passed;
                return Poll::Ready(Ok(count));
            }
            for (meta, buffer) in received() {
                intake.queue.push(*meta, buffer);
            }
        }

        // Under a flood, empty the kernel's buffer once in each round, and pass datagrams on in
        // fair order.
        if intake.passed == 0 {
            self.fill(&mut intake.queue, cx, buffers, metas)?;
        }
        Poll::Ready(Ok(intake.pass(buffers, metas)))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // Anyone can send from port 0. The kernel refuses the response, and quinn would then stop
        // using segmentation offload.
        if transmit.destination.port() == 0 { Ok(()) } else { self.socket.try_send(transmit) }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

/// The weight of the datagrams of one round. Guess: QUIC takes about as long for them as a client's
/// quantum lasts. With more, a flood delays the other tasks for longer; with less, fast transfers
/// need more rounds.
const ROUND_BYTES: usize = 512 << 10;
/// Reads that fill the queue in one round. Each takes up to 32 batches of datagrams.
const ROUND_READS_COUNT: usize = 32;

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    #[tokio::test]
    async fn a_task_of_quic_empties_a_long_channel_in_one_poll() {
        let (sender, mut channel) = mpsc::unbounded_channel();
        for number in 0..1_000 {
            sender.send(number).unwrap();
        }
        let (report, left_count) = oneshot::channel();
        FairRuntime.spawn(Box::pin(async move {
            poll_fn(|cx| {
                while channel.poll_recv(cx).is_ready() {}
                Poll::Ready(())
            })
            .await;
            report.send(channel.len()).unwrap();
        }));
        assert_eq!(left_count.await, Ok(0));
    }

    #[tokio::test]
    async fn a_response_to_port_0_leaves_segmentation_offload_on() {
        let bound = crate::quic::endpoint::bind("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let socket = FairRuntime.wrap_udp_socket(bound).unwrap();
        let segments_max = socket.max_transmit_segments();
        let mut poller = Arc::clone(&socket).create_io_poller();
        poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        let destination = "127.0.0.1:0".parse().unwrap();
        socket
            .try_send(&Transmit {
                destination,
                ecn: None,
                contents: &[1],
                segment_size: None,
                src_ip: None,
            })
            .unwrap();
        assert_eq!(socket.max_transmit_segments(), segments_max);
    }

    #[tokio::test]
    async fn a_socket_passes_one_round_of_a_flood_at_a_time_and_another_sender_first() {
        let bind = || crate::quic::endpoint::bind("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let flooder = bind();
        let other = bind();
        let socket = FairSocket {
            socket: TokioRuntime.wrap_udp_socket(bind()).unwrap(),
            intake: Mutex::default(),
        };
        let flood = RecvMeta {
            addr: flooder.local_addr().unwrap(),
            len: 1_200,
            stride: 1_200,
            ..RecvMeta::default()
        };
        for _ in 0..2_000 {
            socket.intake.lock().unwrap().queue.push(flood, &[0; 1_200]);
        }
        other.send_to(&[1], socket.local_addr().unwrap()).unwrap();

        let mut buffer = [0; 1_200];
        let mut metas = [RecvMeta::default()];
        let mut rounds: Vec<Vec<u8>> = Vec::new();
        poll_fn(|cx| {
            let mut round = Vec::new();
            while socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut metas).is_ready() {
                round.push(buffer[0]);
            }
            rounds.push(round);
            if rounds.concat().len() == 2_001 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        assert!(rounds.iter().all(|round| round.len() <= ROUND_BYTES.div_ceil(1_200)));
        assert!(rounds.iter().any(|round| round.iter().take(2).any(|first| *first == 1)));
    }
}
