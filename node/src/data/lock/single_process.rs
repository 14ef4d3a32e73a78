//! Stands in for `family` on systems without Unix signals. Only the command itself is known, and the console gives it ctrl-C.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::process::{Child, Command};

pub(super) struct SingleProcess(Child);

pub(super) struct ConsoleEvents;

pub(super) struct CtrlC;

impl SingleProcess {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    pub(super) async fn run(&mut self, _: &mut ConsoleEvents) -> io::Result<ExitStatus> {
        self.0.wait().await
    }

    pub(super) async fn stop(&mut self, _: Duration) -> bool {
        self.0.kill().await.is_ok()
    }
}

impl ConsoleEvents {
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self)
    }

    pub(super) async fn next(&mut self) -> CtrlC {
        let _ = tokio::signal::ctrl_c().await;
        CtrlC
    }
}

impl CtrlC {
    pub(super) fn end_this_process(self) -> ! {
        std::process::exit(130)
    }
}
