//! Runs simulated histories. Prints their scenarios, how often which event happened, and every
//! broken rule.
//!
//! `sim 0 --count 10000 --mix` uses all cores, and each history has all kinds of faults at once.
//! Build it with `--profile sim`. The exit code is 0 if no rule was broken, 1 if one was, 2 for
//! wrong usage. The same seed always gives the same history.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

use clap::Parser;
use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::overload::{Figures, SPIKES, SpikeFigures, WORKLOADS};
use shoal_sim::cluster::stories::STORIES;
use shoal_sim::cluster::story::Story;
use shoal_sim::cluster::{Options, Report, run};

/// Run the simulated history of a seed.
#[derive(Parser)]
struct Arguments {
    /// The seed.
    #[arg(required_unless_present = "overload")]
    seed: Option<u64>,
    /// Measure what honest tenants get beside each hostile workload, and the recovery from spikes,
    /// instead of a history. For hostile workloads that are named, print details, too. With a small
    /// seed, run them only alone. They and the spikes then have other start times and delays.
    #[arg(long, num_args = 0.., value_name = "NAME", value_parser = workload)]
    overload: Option<Vec<&'static str>>,
    /// Number of histories, with this seed and those after it. If there are several, only those
    /// that break a rule are printed, and a sum of all.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Number of histories to run at the same time. By default, one for each core.
    #[arg(long)]
    jobs: Option<usize>,
    /// Number of operations that clients begin, instead of a random one.
    #[arg(long)]
    steps: Option<usize>,
    /// Number of nodes at the start, instead of three to five. With more, a query across a keyspace
    /// needs several sets of replicas.
    #[arg(long, requires = "documents", conflicts_with = "regions", value_parser = clap::value_parser!(u8).range(3..=16))]
    nodes: Option<u8>,
    /// Print every message and every effect.
    #[arg(long)]
    trace: bool,
    /// Build this fault into the system.
    #[arg(long)]
    mutant: Option<Mutant>,
    /// Use all kinds of faults at once: nodes join and leave, disks are lost or restored, bits
    /// flip.
    #[arg(long)]
    mix: bool,
    /// Let a day last seconds and nodes stay down for days, so that nodes purge tombstones.
    /// Includes `--mix`.
    #[arg(long)]
    days: bool,
    /// Let clients write conditionally and take locks, and check that their calls are linearizable.
    #[arg(long, conflicts_with_all = ["days", "watches", "story"])]
    consistent: bool,
    /// Let a client patch and query documents while indexes come and go. Includes `--mix`. With
    /// `--consistent`, it writes them to consistent keyspaces, alone and by transactions.
    #[arg(long, conflicts_with_all = ["watches", "story", "steps"])]
    documents: bool,
    /// Put the nodes into regions that are cut off, added, removed, wiped and lost. The seed
    /// chooses the clients, unless `--consistent`, `--days` or `--documents` does.
    #[arg(long, conflicts_with_all = ["mix", "watches", "story", "steps"])]
    regions: bool,
    /// Let clients run transactions, and check that they are strictly serializable. The seed
    /// chooses among `--mix`, `--regions` and `--days`, unless one is given.
    #[arg(long, conflicts_with_all = ["consistent", "documents", "watches", "story"])]
    transactions: bool,
    /// Let clients watch collections and keys.
    #[arg(long)]
    watches: bool,
    /// Let requests belong to several tenants and take time, so that they wait in queues.
    #[arg(long)]
    tenants: bool,
    /// Run this story instead of a random history.
    #[arg(long, value_parser = story)]
    story: Option<&'static Story>,
}

fn story(name: &str) -> Result<&'static Story, String> {
    let names = || STORIES.iter().map(|(known, _)| format!("\n  {known}")).collect::<String>();
    let found = STORIES.iter().find(|(known, _)| *known == name).map(|(_, story)| story);
    found.ok_or_else(|| format!("the stories are{}", names()))
}

fn workload(name: &str) -> Result<&'static str, String> {
    let all =
        || WORKLOADS.iter().map(|known| known.name).chain(SPIKES.iter().map(|known| known.name));
    let names = || all().map(|known| format!("\n  {known}")).collect::<String>();
    all().find(|known| *known == name).ok_or_else(|| format!("the workloads are{}", names()))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let out = &mut io::stdout().lock();
    let broken_count = match &arguments.overload {
        Some(named) => measure(named, arguments.seed, out),
        None => play(&arguments, out),
    };
    match broken_count {
        Ok(0) => ExitCode::SUCCESS,
        // The reader of the output has closed it. That is not an error.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Ok(_) | Err(_) => ExitCode::FAILURE,
    }
}

/// Runs the named workloads, or all. Returns how many of them broke a rule.
fn measure(named: &[&str], seed: Option<u64>, out: &mut impl Write) -> io::Result<u64> {
    let is_chosen = |name: &'static str| named.is_empty() || named.contains(&name);
    let workloads = WORKLOADS.iter().filter(|workload| is_chosen(workload.name));
    let mut broken_count = 0;
    for (index, workload) in workloads.enumerate() {
        if let Some(seed) = seed {
            writeln!(out, "{}: {:.2?}", workload.name, workload.alone(seed))?;
            continue;
        }
        if index == 0 {
            writeln!(out, "{}", Figures::HEAD)?;
        }
        let figures = workload.measure();
        writeln!(out, "{figures}")?;
        if !named.is_empty() {
            writeln!(
                out,
                "  {:.2?}\n  {:.2?}\n  {:.2?}",
                figures.alone, figures.beside_light, figures.beside_busy
            )?;
        }
        broken_count += u64::from(!figures.findings.is_empty());
    }
    for (index, spike) in SPIKES.iter().filter(|spike| is_chosen(spike.name)).enumerate() {
        if index == 0 {
            writeln!(out, "{}", SpikeFigures::HEAD)?;
        }
        let figures = spike.measure(seed.unwrap_or_default());
        writeln!(out, "{figures}")?;
        broken_count += u64::from(!figures.findings.is_empty());
    }
    Ok(broken_count)
}

/// Runs the histories. Returns how many of them broke a rule.
fn play(arguments: &Arguments, out: &mut impl Write) -> io::Result<u64> {
    let Arguments {
        seed,
        overload: _,
        count,
        jobs,
        steps,
        nodes,
        trace,
        mutant,
        mix,
        days,
        consistent,
        documents,
        regions,
        transactions,
        watches,
        tenants,
        story,
    } = *arguments;
    let seed = seed.unwrap_or_default();
    let options = Options {
        steps,
        nodes,
        trace,
        mutant,
        mix,
        days,
        consistent,
        documents,
        regions,
        transactions,
        watches,
        tenants,
        story,
    };
    let jobs = jobs.or_else(|| thread::available_parallelism().ok().map(Into::into)).unwrap_or(1);

    let next = AtomicU64::new(0);
    let (sender, reports) = mpsc::sync_channel(jobs);
    let mut broken = Vec::new();
    let mut sum: BTreeMap<&str, u64> = BTreeMap::new();
    thread::scope(|scope| {
        for _ in 0..jobs {
            let next = &next;
            let sender = sender.clone();
            scope.spawn(move || {
                let indices =
                    || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < count);
                // Sending fails when the output was closed. Then the thread ends.
                std::iter::from_fn(indices)
                    .try_for_each(|index| sender.send(run(seed + index, options)).ok())
            });
        }
        drop(sender);
        for report in reports {
            for (what, times) in &report.metrics {
                *sum.entry(what).or_default() += times;
            }
            if !report.findings.is_empty() {
                broken.push(report.scenario.seed);
            }
            if count == 1 || !report.findings.is_empty() {
                print(&report, out)?;
                out.flush()?;
            }
        }
        io::Result::Ok(())
    })?;

    if count > 1 {
        print_metrics(&sum, out)?;
    }
    if broken.is_empty() {
        writeln!(out, "no rule was broken in {count} histories")?;
    } else {
        broken.sort_unstable();
        writeln!(out, "{} of {count} histories broke a rule: {broken:?}", broken.len())?;
    }
    Ok(broken.len() as u64)
}

fn print(report: &Report, out: &mut impl Write) -> io::Result<()> {
    for line in &report.trace {
        writeln!(out, "{line}")?;
    }
    write!(out, "{}", report.scenario)?;
    print_metrics(&report.metrics, out)?;
    writeln!(out, "  {} events in {:?}, trace {:016x}", report.events, report.lasted, report.hash)?;
    for finding in &report.findings {
        writeln!(out, "BROKEN {finding}")?;
    }
    Ok(())
}

fn print_metrics(metrics: &BTreeMap<&str, u64>, out: &mut impl Write) -> io::Result<()> {
    for (what, times) in metrics {
        writeln!(out, "  {times:>7} {what}")?;
    }
    Ok(())
}
