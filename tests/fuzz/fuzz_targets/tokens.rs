//! Runs the target `tokens` under libFuzzer.
#![no_main]

use shoal_fuzz::{tokens, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&tokens::seeds()), |input| {
    tokens::check(input);
});
