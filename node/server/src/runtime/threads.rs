//! Starts the threads of a node, and waits for their end.
//!
//! Shape: the main thread does everything that can fail (`assembly`), starts the I/O threads, and
//! then runs the event loop. Each thread has a single-threaded runtime, on which everything runs
//! except for file access, name lookups and long work for HTTP.
//! Invariant: if one thread ends without a graceful stop, as in a panic, all others end, too.

use std::io;
use std::panic::resume_unwind;
use std::thread::{self, Scope, ScopedJoinHandle};

use tokio::runtime::Runtime;
use tokio::sync::mpsc::OwnedPermit;
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tracing::info;

use super::assembly::{Assembled, assemble};
use super::event_loop::{Control, EventLoop, LoopEnd};
use super::io_threads::Io;
use super::network::{NetworkParts, SharedNetwork};
use super::renewal::Renewal;
use super::server::{Facts, StartError, system};
use super::sockets::Sockets;
use crate::config::ServerConfig;
use crate::connection::event::Event;
use crate::os::clock::ThreadTimes;

/// Runs a node on the current thread until it has ended. Returns `None` if it did not start.
pub(super) fn run(
    config: &ServerConfig,
    sockets: Sockets,
    controls: mpsc::Receiver<Control>,
    started: oneshot::Sender<Result<(Facts, Renewal), StartError>>,
) -> Option<LoopEnd> {
    // The first runtime is the main thread's. Without I/O threads, it also serves the connections.
    let runtime = |_| tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtimes: Vec<Runtime> = match (0..=config.io_threads).map(runtime).collect() {
        Ok(runtimes) => runtimes,
        Err(error) => return report_failure(started, system(error)),
    };
    let (main, of_io_threads) = runtimes.split_first()?;
    let of_networks = if of_io_threads.is_empty() { &runtimes[..] } else { of_io_threads };

    let tasks = LocalSet::new();
    let assembled =
        tasks.block_on(main, async { assemble(config, sockets, controls, of_networks) });
    let Assembled { node, mut networks, shared, times, facts, renewal, kept_sockets } =
        match assembled {
            Ok(assembled) => assembled,
            Err(error) => return report_failure(started, error),
        };

    let end = thread::scope(|scope| {
        let (io, threads) = if of_io_threads.is_empty() {
            let network = networks.pop()?;
            (tasks.block_on(main, async { Io::local(network, &shared) }), Vec::new())
        } else {
            match spawn_io_threads(scope, networks, of_io_threads, &shared, &times) {
                Ok(spawned) => spawned,
                Err(error) => return report_failure(started, system(error)),
            }
        };

        info!(node = %facts.node, address = %facts.local_address, io_threads = config.io_threads, "listening");
        // The caller may have stopped waiting. Then the controls are closed, and the loop ends at
        // once.
        let _ = started.send(Ok((facts, renewal)));
        // The I/O threads end when the loop drops `io`, also if it panics.
        let end = tasks.block_on(main, EventLoop::new(node, io).run());
        for thread in threads {
            thread.join().unwrap_or_else(|panic| resume_unwind(panic));
        }
        Some(end)
    });

    // This closes the sockets. A name lookup that hangs must not delay the end.
    drop((shared, kept_sockets, tasks));
    for runtime in runtimes {
        runtime.shutdown_background();
    }
    end
}

fn report_failure(
    started: oneshot::Sender<Result<(Facts, Renewal), StartError>>,
    error: StartError,
) -> Option<LoopEnd> {
    // The caller may have stopped waiting.
    let _ = started.send(Err(error));
    None
}

fn spawn_io_threads<'scope>(
    scope: &'scope Scope<'scope, '_>,
    networks: Vec<NetworkParts>,
    runtimes: &'scope [Runtime],
    shared: &'scope SharedNetwork,
    times: &ThreadTimes,
) -> io::Result<(Io, Vec<ScopedJoinHandle<'scope, ()>>)> {
    let (io, io_threads) = Io::threads(networks.len());
    let mut threads = Vec::new();
    for ((io_thread, network), runtime) in io_threads.into_iter().zip(networks).zip(runtimes) {
        let name = format!("io-{}", network.index);
        let cpu = times.of(&name);
        let end_report = EndReport::reserve(shared.resources.priority())?;
        let run = move || {
            let _end_report = end_report;
            LocalSet::new().block_on(runtime, io_thread.run(network, shared, cpu));
        };
        threads
            .push(thread::Builder::new().name(format!("shoal-{name}")).spawn_scoped(scope, run)?);
    }
    Ok((io, threads))
}

/// Tells the event loop of the end of an I/O thread when it is dropped. While that loop runs, only
/// a panic ends such a thread.
struct EndReport(Option<OwnedPermit<Event>>);

impl EndReport {
    /// Reserves the place of the event, because a thread that panics cannot wait for one.
    fn reserve(priority: mpsc::Sender<Event>) -> io::Result<Self> {
        let place =
            priority.try_reserve_owned().map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self(Some(place)))
    }
}

impl Drop for EndReport {
    fn drop(&mut self) {
        if let Some(place) = self.0.take() {
            place.send(Event::Panicked);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_loop_hears_of_a_panic_although_its_channel_is_full() {
        let (priority, mut events) = mpsc::channel(2);
        let end_report = EndReport::reserve(priority.clone()).unwrap();
        while priority.try_send(Event::Drain).is_ok() {}
        let thread = thread::spawn(move || {
            let _end_report = end_report;
            resume_unwind(Box::new(()))
        });
        assert!(thread.join().is_err());
        assert!(matches!(
            [events.try_recv(), events.try_recv()],
            [Ok(Event::Drain), Ok(Event::Panicked)]
        ));
    }
}
