//! The resources that processes have used, from the same files in /proc as `shoal bench` reads.
//!
//! A server counts with its children: PostgreSQL has a process for each connection, and Redis forks
//! to rewrite its file. Linux adds the counts of a child that has ended to those of its parent.

use std::fs;

use crate::Outcome;

#[derive(Clone, Copy)]
pub struct Usage {
    /// CPU time of this process in ns.
    pub client_ns: u64,
    /// CPU time of all servers in ns.
    pub servers_ns: u64,
    /// Bytes that all servers have written to disks.
    pub written: u64,
}

impl Usage {
    pub fn now(servers: &[u32]) -> Outcome<Self> {
        let mut usage = Self { client_ns: cpu_ns("self")?, servers_ns: 0, written: 0 };
        for pid in servers.iter().map(u32::to_string) {
            usage.servers_ns += cpu_ns(&pid)? + stat_ns(&pid, 16)?;
            usage.written += written(&pid)?;

            // A child may end at any moment.
            for child in fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?
                .split_ascii_whitespace()
            {
                usage.servers_ns += cpu_ns(child).unwrap_or(0);
                usage.written += written(child).unwrap_or(0);
            }
        }
        Ok(usage)
    }

    pub const fn since(self, earlier: Self) -> Self {
        Self {
            client_ns: self.client_ns - earlier.client_ns,
            servers_ns: self.servers_ns.saturating_sub(earlier.servers_ns),
            written: self.written.saturating_sub(earlier.written),
        }
    }
}

fn cpu_ns(process: &str) -> Outcome<u64> {
    let mut sum = 0;
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        // A thread may end at any moment.
        let Ok(schedstat) = fs::read_to_string(thread?.path().join("schedstat")) else { continue };
        sum += number(schedstat.split_ascii_whitespace().next())?;
    }
    // The total of the process is coarser, but includes the threads that have ended, of which
    // Garage has many.
    Ok(sum.max(stat_ns(process, 14)?))
}

/// Adds two fields of proc_pid_stat(5): from 14 the times of the process, from 16 those of its
/// ended children.
fn stat_ns(process: &str, first_field: usize) -> Outcome<u64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let mut fields =
        stat.rsplit(')').next().unwrap_or_default().split_ascii_whitespace().skip(first_field - 3);
    Ok((number(fields.next())? + number(fields.next())?) * TICK_NS)
}

fn written(process: &str) -> Outcome<u64> {
    let counters = fs::read_to_string(format!("/proc/{process}/io"))?;
    number(counters.lines().find_map(|line| line.strip_prefix("write_bytes:")))
}

fn number(text: Option<&str>) -> Outcome<u64> {
    Ok(text.ok_or("no number where the system keeps one")?.trim().parse()?)
}

/// Linux reports times in /proc/PID/stat in hundredths of a second.
const TICK_NS: u64 = 10_000_000;
