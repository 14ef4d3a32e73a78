//! Runs the target `frames` under libFuzzer.
#![no_main]

use shoal_fuzz::{frames, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&frames::seeds()), |input| {
    frames::check(input);
});
