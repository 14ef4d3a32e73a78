//! Runs the target `objects` under libFuzzer.
#![no_main]

use shoal_fuzz::{objects, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&objects::seeds()), |input| {
    objects::check(input);
});
