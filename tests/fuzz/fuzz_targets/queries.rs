//! Runs the target `queries` under libFuzzer.
#![no_main]

use shoal_fuzz::{queries, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&queries::seeds()), |input| {
    queries::check(input);
});
