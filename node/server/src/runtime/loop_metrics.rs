//! Counters that show what it costs to have several event loops.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// The counters of one event loop.
pub(crate) struct LoopMetrics {
    pub(crate) iterations: Counter,
    pub(crate) mail: Counter,
    pub(crate) letters: Counter,
    pub(crate) gathered_seconds: Counter<f64>,
}

type ByLoop<N> = Family<[(&'static str, u8); 1], Counter<N>>;

impl LoopMetrics {
    /// Adds the metrics to a registry. Returns a function that creates the counters of a loop.
    pub(crate) fn register(registry: &mut Registry) -> impl Fn(u8) -> Self + use<> {
        let [iterations, mail, letters]: [ByLoop<u64>; 3] = Default::default();
        let gathered = ByLoop::<f64>::default();
        registry.register("loop_iterations", "Iterations of each event loop", iterations.clone());
        registry.register("loop_mail", "Messages sent to other event loops", mail.clone());
        registry.register(
            "loop_letters",
            "Batches of such messages; each can wake a thread",
            letters.clone(),
        );
        registry.register(
            "loop_gathered_seconds",
            "Time for which a loop has stopped the others",
            gathered.clone(),
        );

        move |index| {
            let label = [("loop", index)];
            Self {
                iterations: iterations.get_or_create_owned(&label),
                mail: mail.get_or_create_owned(&label),
                letters: letters.get_or_create_owned(&label),
                gathered_seconds: gathered.get_or_create_owned(&label),
            }
        }
    }
}
