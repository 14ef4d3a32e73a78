//! Passes a new log filter from the node to the program, which owns the log of the process.

use std::sync::OnceLock;

type Reloader = Box<dyn Fn(Option<&str>) + Send + Sync>;

/// Sets the function that applies a filter which an operator has chosen; `None` stands for that of
/// the start. Only the first call counts. Without one, such changes have no effect.
pub fn on_log_filter(reload: impl Fn(Option<&str>) + Send + Sync + 'static) {
    let _ = RELOADER.set(Box::new(reload));
}

pub(crate) fn apply(filter: Option<&str>) {
    if let Some(reload) = RELOADER.get() {
        reload(filter);
    }
}

static RELOADER: OnceLock<Reloader> = OnceLock::new();
