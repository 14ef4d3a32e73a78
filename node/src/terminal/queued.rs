//! Output that never blocks, for `shoal server` and `shoal dev`: a reader that stalls must not stop
//! a node.
//!
//! Shape: lines wait in a bounded queue for a thread that writes them. A full queue drops new
//! lines, and counts them.
//! Invariant: the end of the process waits for these threads for at most `FLUSH_WITHIN` each.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::{Mutex, OnceLock, PoisonError, mpsc};
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Puts a queue before standard error, and returns it. Notes and panics use it from now on.
pub(crate) fn queue_stderr() -> NonBlocking {
    std::panic::set_hook(Box::new(|panic| {
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured {
            trace.to_string()
        } else {
            String::new()
        };
        write_stderr(&format!(
            "thread '{}' {panic}\n{trace}",
            std::thread::current().name().unwrap_or("<unnamed>")
        ));
    }));
    shoal_server::count_dropped_log_lines_with(dropped_count);
    STDERR.get_or_init(|| queue(io::stderr())).clone()
}

/// Writes to standard error, through its queue if it has one. If it is closed, the text is dropped.
pub(super) fn write_stderr(text: &str) {
    let _ = match STDERR.get() {
        Some(queue) => queue.clone().write_all(text.as_bytes()),
        None => io::stderr().write_all(text.as_bytes()),
    };
}

/// Puts a queue before a stream.
pub(super) fn queue(stream: impl Write + Send + 'static) -> NonBlocking {
    let (alive, ended) = mpsc::channel();
    let stream = QueuedStream { stream, reported_count: 0, _alive: alive };
    let (queue, guard) =
        NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).finish(stream);
    THREADS.lock().unwrap_or_else(PoisonError::into_inner).push((guard, ended));
    queue
}

/// Waits for the queued lines when it is dropped.
pub(crate) struct FlushAtExit;

impl Drop for FlushAtExit {
    fn drop(&mut self) {
        for (guard, ended) in THREADS.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
            // The guard of a full queue complains on standard output, which may be the same full
            // pipe.
            let _ = std::thread::Builder::new().spawn(move || drop(guard));
            let _ = ended.recv_timeout(FLUSH_WITHIN);
        }
    }
}

/// A stream, as the thread of its queue holds it.
struct QueuedStream<W> {
    stream: W,
    /// The dropped lines that the log has mentioned.
    reported_count: u64,
    /// Closes when the thread ends.
    _alive: mpsc::Sender<()>,
}

impl<W: Write> Write for QueuedStream<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    /// Reports dropped lines. The thread calls this whenever it has emptied the queue.
    fn flush(&mut self) -> io::Result<()> {
        let count = dropped_count() - self.reported_count;
        if count > 0 {
            self.reported_count += count;
            tracing::warn!(count, "log lines were dropped, because their reader was too slow");
        }
        self.stream.flush()
    }
}

fn dropped_count() -> u64 {
    STDERR.get().map_or(0, |queue| queue.error_counter().dropped_lines() as u64)
}

static STDERR: OnceLock<NonBlocking> = OnceLock::new();
static THREADS: Mutex<Vec<(WorkerGuard, mpsc::Receiver<()>)>> = Mutex::new(Vec::new());

/// About a megabyte of ordinary lines.
const LINES_MAX: usize = 4_096;
/// How long the end of the process waits for queued lines. Guess: enough for a reader on a busy
/// machine. With less, the last lines can be lost; much more would reach the 10 s after which
/// container engines kill.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);
