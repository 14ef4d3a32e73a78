//! Signals to this process: ctrl-C, SIGTERM and SIGHUP.

use std::io;

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Waits for a signal to stop, including the loss of the terminal.
#[cfg(unix)]
pub(crate) async fn stop_ordered() -> io::Result<()> {
    first_of(&mut listen(&[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()])?).await;
    Ok(())
}

/// Waits for signals that stop a server; it can be called repeatedly. SIGHUP is not among them, because it
/// reloads certificates.
#[cfg(unix)]
pub(crate) fn server_stops() -> io::Result<impl AsyncFnMut()> {
    let mut signals = listen(&[SignalKind::interrupt(), SignalKind::terminate()])?;
    Ok(async move || first_of(&mut signals).await)
}

/// Waits for any signal that would end this process; it can be called repeatedly.
#[cfg(unix)]
pub(crate) fn endings() -> io::Result<impl AsyncFnMut()> {
    use SignalKind as Kind;
    let mut signals = listen(&[
        Kind::interrupt(),
        Kind::terminate(),
        Kind::hangup(),
        Kind::quit(),
        Kind::user_defined1(),
        Kind::user_defined2(),
    ])?;
    Ok(async move || first_of(&mut signals).await)
}

#[cfg(not(unix))]
pub(crate) use server_stops as endings;

/// Waits for signals to reload certificates; it can be called repeatedly.
#[cfg(unix)]
pub(crate) fn renewals() -> io::Result<impl AsyncFnMut()> {
    let mut hangups = signal(SignalKind::hangup())?;
    Ok(async move || _ = hangups.recv().await)
}

#[cfg(unix)]
fn listen(kinds: &[SignalKind]) -> io::Result<Vec<Signal>> {
    kinds.iter().map(|kind| signal(*kind)).collect()
}

#[cfg(unix)]
async fn first_of(signals: &mut [Signal]) {
    futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
}

/// Waits for ctrl-C.
#[cfg(not(unix))]
pub(crate) async fn stop_ordered() -> io::Result<()> {
    tokio::signal::ctrl_c().await
}

/// Waits for ctrl-C; it can be called repeatedly.
#[cfg(not(unix))]
pub(crate) fn server_stops() -> io::Result<impl AsyncFnMut()> {
    Ok(async || _ = tokio::signal::ctrl_c().await)
}

/// Never completes, because this system has no such signal.
#[cfg(not(unix))]
pub(crate) fn renewals() -> io::Result<impl AsyncFnMut()> {
    Ok(std::future::pending::<()>)
}
