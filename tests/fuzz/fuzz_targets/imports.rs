//! Runs the target `imports` under libFuzzer.
#![no_main]

use shoal_fuzz::{imports, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&imports::seeds()), |input| {
    imports::check(input);
});
