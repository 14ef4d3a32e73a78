//! Signals to this process: ctrl-C, SIGTERM and SIGHUP.
//!
//! Invariant: a signal that was ignored when the process began, as under `nohup`, stops nothing.

use std::io;

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Waits for a signal to stop, including the loss of the terminal.
#[cfg(unix)]
pub(crate) async fn stop_ordered() -> io::Result<()> {
    first_of(&mut listen(&[
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ])?)
    .await;
    Ok(())
}

/// Waits for signals that stop a server; it can be called repeatedly. SIGHUP is not among them,
/// because it reloads certificates.
#[cfg(unix)]
pub(crate) fn server_stops() -> io::Result<impl AsyncFnMut()> {
    let mut signals = listen(&[SignalKind::interrupt(), SignalKind::terminate()])?;
    Ok(async move || first_of(&mut signals).await)
}

/// Waits for signals to reload certificates; it can be called repeatedly.
#[cfg(unix)]
pub(crate) fn renewals() -> io::Result<impl AsyncFnMut()> {
    let mut hangups = signal(SignalKind::hangup())?;
    Ok(async move || _ = hangups.recv().await)
}

#[cfg(unix)]
fn listen(kinds: &[SignalKind]) -> io::Result<Vec<Signal>> {
    kinds.iter().filter(|kind| !is_ignored(kind.as_raw_value())).map(|kind| signal(*kind)).collect()
}

#[cfg(unix)]
async fn first_of(signals: &mut [Signal]) {
    if signals.is_empty() {
        return std::future::pending().await;
    }
    futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv())))
        .await;
}

/// Returns whether this process ignores the signal with this number. `sigaction` would need unsafe
/// code.
#[cfg(unix)]
pub(crate) fn is_ignored(number: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    if let Some(mask) = mask {
        return (mask >> (number - 1)) & 1 == 1;
    }

    // Without `/proc`, let a shell send the signal to itself: a child inherits the ignored signals,
    // so it survives only if this one is ignored. SIGQUIT is not tried, because it would leave a
    // core dump.
    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", &format!("kill -{number} $$")]);
    number != SignalKind::quit().as_raw_value()
        && shell.status().is_ok_and(|status| status.success())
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
