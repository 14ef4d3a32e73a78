//! Stands in for `family` on systems without Unix signals. Only the command itself is known, and
//! the console gives it ctrl-C.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::process::{Child, Command};

pub(crate) struct SingleProcess(Child);

pub(crate) struct ConsoleEvents;

pub(crate) struct CtrlC;

impl SingleProcess {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    pub(crate) async fn run(&mut self, _: &mut ConsoleEvents) -> io::Result<ExitStatus> {
        self.0.wait().await
    }

    pub(crate) async fn stop(&mut self, _: Duration) -> bool {
        self.0.kill().await.is_ok()
    }
}

impl ConsoleEvents {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self)
    }

    pub(crate) async fn next(&mut self) -> CtrlC {
        let _ = tokio::signal::ctrl_c().await;
        CtrlC
    }
}

impl CtrlC {
    pub(crate) fn end_this_process(self) -> ! {
        std::process::exit(130)
    }
}
