//! The size of a counter and of its context while visitors add to it, each in a session of its own.
//!
//!     cargo bench -p shoal-sim --bench visitors -- 1000000
//!
//! The cluster is simulated, so the results are the same on every machine.

use shoal_protocol::object::{Operation, View};
use shoal_sim::cluster::crowd::{Crowd, Crowding};

fn main() {
    let count =
        std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(VISITORS_COUNT);
    println!("{:>10}{:>10}{:>14}{:>15}", "VISITORS", "EXACT", "OBJECT BYTES", "CONTEXT BYTES");

    let mut crowd = Crowd::start();
    for visitor in 1..=count {
        crowd.visit(&Operation::CounterAdd { by: 1 });
        if visitor == count || (visitor >= 100 && visitor == 10_i64.pow(visitor.ilog10())) {
            let Crowding { view, exact_count, object_bytes, context_bytes } = crowd.look();
            assert_eq!(view, View::Counter(visitor));
            println!("{visitor:>10}{exact_count:>10}{object_bytes:>14}{context_bytes:>15}");
        }
    }
}

const VISITORS_COUNT: i64 = 10_000;
