//! Runs the target `packets` under libFuzzer.
#![no_main]

use shoal_fuzz::{packets, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&packets::seeds()), |input| {
    packets::check(input);
});
