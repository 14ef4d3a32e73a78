//! The resources used by processes of this machine, as Linux counts them; on other systems all
//! counts are 0.
//!
//! CPU: the sum over a process's threads of /proc/PID/task/*/schedstat (ns on a processor), user
//! and system time. Once threads have ended, the coarser total in /proc/PID/stat.
//! Written: `write_bytes` of /proc/PID/io, in whole pages; 0 for files in memory.
//! Loopback: bytes received by `lo` in /proc/net/dev. This counts all traffic on the machine, so
//! measure while nothing else runs.

use std::io;
use std::path::Path;

use shoal_client::Client;

use crate::terminal::failure::Failure;

/// Counters that only grow, or the differences between two readings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// CPU time of this process in ns.
    pub(super) client_ns: u64,
    /// CPU time of all nodes in ns.
    pub(super) nodes_ns: u64,
    /// Bytes that all nodes wrote to disk.
    pub(super) nodes_written: u64,
    /// Allocations of all nodes, from their status.
    pub(super) nodes_allocations: u64,
    /// Bytes sent over the loopback interface.
    pub(super) loopback: u64,
}

impl Usage {
    /// Reads the counters. `pids` are the processes of the nodes; each client in `nodes` asks one
    /// node.
    pub(super) async fn now(pids: &[u32], nodes: &[Client]) -> Result<Self, Failure> {
        let mut usage = Self {
            client_ns: cpu_ns("/proc/self".as_ref()).unwrap_or(0),
            loopback: loopback().unwrap_or(0),
            ..Self::default()
        };
        for node in nodes {
            let metrics = node.status().await?.metrics;
            usage.nodes_allocations +=
                metrics.iter().find(|(name, _)| name == "allocations").map_or(0, |(_, n)| *n);
        }
        for pid in pids {
            let process = format!("/proc/{pid}");
            let process = Path::new(&process);
            let missing = |error| Failure::file(process, &error);
            usage.nodes_ns += cpu_ns(process).map_err(missing)?;
            usage.nodes_written += written(process).map_err(missing)?;
        }
        Ok(usage)
    }

    pub(super) const fn since(&self, earlier: &Self) -> Self {
        Self {
            client_ns: self.client_ns.saturating_sub(earlier.client_ns),
            nodes_ns: self.nodes_ns.saturating_sub(earlier.nodes_ns),
            nodes_written: self.nodes_written.saturating_sub(earlier.nodes_written),
            nodes_allocations: self.nodes_allocations.saturating_sub(earlier.nodes_allocations),
            loopback: self.loopback.saturating_sub(earlier.loopback),
        }
    }

    pub(super) const fn add(&mut self, more: &Self) {
        self.client_ns += more.client_ns;
        self.nodes_ns += more.nodes_ns;
        self.nodes_written += more.nodes_written;
        self.nodes_allocations += more.nodes_allocations;
        self.loopback += more.loopback;
    }
}

fn cpu_ns(process: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for thread in std::fs::read_dir(process.join("task"))? {
        // A thread may end at any moment.
        let Ok(schedstat) = std::fs::read_to_string(thread?.path().join("schedstat")) else {
            continue;
        };
        sum += first_number(&schedstat)?;
    }

    // The fields 14 and 15 of proc_pid_stat(5), in hundredths of a second.
    let stat = std::fs::read_to_string(process.join("stat"))?;
    let fields = stat.rsplit(')').next().unwrap_or_default().split_ascii_whitespace();
    let ticks = fields.skip(11).take(2).map(first_number).sum::<io::Result<u64>>()?;
    Ok(sum.max(ticks * 10_000_000))
}

fn written(process: &Path) -> io::Result<u64> {
    let counters = std::fs::read_to_string(process.join("io"))?;
    let written = counters.lines().find_map(|line| line.strip_prefix("write_bytes:"));
    first_number(written.unwrap_or_default())
}

fn loopback() -> io::Result<u64> {
    let interfaces = std::fs::read_to_string("/proc/net/dev")?;
    let lo = interfaces.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    first_number(lo.unwrap_or_default())
}

fn first_number(text: &str) -> io::Result<u64> {
    let number = text.split_ascii_whitespace().next().and_then(|number| number.parse().ok());
    number.ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "unexpected format of a file in /proc")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn usage_is_read_from_running_processes_and_a_missing_one_is_an_error() {
        let usage = Usage::now(&[std::process::id()], &[]).await.unwrap();
        assert!(usage.client_ns > 0 && usage.nodes_ns > 0);
        assert_eq!(Usage::now(&[u32::MAX], &[]).await.unwrap_err().code(), "io");
    }
}
