//! Puts and gets beside the limits of this machine: an echo over bare QUIC, and the group commit of
//! one write-ahead log.
//!
//!     cargo bench -p shoal-e2e --bench requests
//!
//! Rounds in which each is measured once; ratios are formed inside a round, all results are medians
//! over rounds.

use shoal_e2e::requests::{Outcome, Requests, Spent, Workload, median};

fn main() -> Outcome<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run())
}

async fn run() -> Outcome<()> {
    let mut requests = Requests::start(KEYS_COUNT).await?;
    println!("{KEYS_COUNT} keys, {ROUNDS_COUNT} rounds");
    println!(
        "{:<20}{:>8}{:>10}{:>10}{:>14}{:>16}",
        "", "CLIENTS", "OPS/S", "CPU us", "RATIO OF OPS", "CPU OF AN ECHO"
    );

    for in_flight in [64, 256] {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS_COUNT {
            let mut round = Vec::new();
            for (workload, count) in WORKLOADS {
                round.push(requests.take(workload, in_flight, count).await?);
            }
            rounds.push(round);
        }

        let lines = [
            (ECHO, "echo", ECHO),
            (GET, "get / echo", ECHO),
            (SYNC, "WAL alone", SYNC),
            (PUT, "put / WAL alone", SYNC),
        ];
        for (at, name, limit) in lines {
            let of =
                |figure: fn(&Spent) -> f64| median(rounds.iter().map(|round| figure(&round[at])));
            let rates =
                rounds.iter().map(|round| round[at].per_second() / round[limit].per_second());
            let cpu = rounds.iter().map(|round| round[at].cpu_us() / round[ECHO].cpu_us());
            println!(
                "{name:<20}{in_flight:>8}{:>10.0}{:>10.1}{:>14.2}{:>16.1}",
                of(Spent::per_second),
                of(Spent::cpu_us),
                median(rates),
                median(cpu)
            );
        }
    }
    Ok(())
}

// The position of each in a round.
const ECHO: usize = 0;
const GET: usize = 1;
const SYNC: usize = 2;
const PUT: usize = 3;
const WORKLOADS: [(Workload, u64); 4] = [
    (Workload::Echo, 500_000),
    (Workload::Get, 50_000),
    (Workload::Sync, 100_000),
    (Workload::Put, 25_000),
];
const KEYS_COUNT: u64 = 10_000;
const ROUNDS_COUNT: usize = 5;
