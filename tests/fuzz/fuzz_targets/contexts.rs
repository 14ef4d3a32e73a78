//! Runs the target `contexts` under libFuzzer.
#![no_main]

use shoal_fuzz::{contexts, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&contexts::seeds()), |input| {
    contexts::check(input);
});
