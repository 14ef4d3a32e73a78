//! Reports the state of this process to a supervisor: systemd with `Type=notify`, or another one
//! with the same protocol.

/// A state that is reported to the supervisor.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServiceState {
    /// The node takes requests.
    Serves,
    /// The node was told to stop and is finishing its requests.
    Stops,
}

/// Reports the stage if `NOTIFY_SOCKET` names a supervisor's socket.
#[cfg(unix)]
pub(crate) fn notify(stage: ServiceState) {
    let state = match stage {
        ServiceState::Serves => sd_notify::NotifyState::Ready,
        ServiceState::Stops => sd_notify::NotifyState::Stopping,
    };
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify the supervisor of the stage {stage:?}");
    }
}

/// Does nothing, because other systems have no such protocol.
#[cfg(not(unix))]
pub(crate) const fn notify(_: ServiceState) {}
