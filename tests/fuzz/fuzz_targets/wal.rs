//! Runs the target `wal` under libFuzzer.
#![no_main]

use shoal_fuzz::{wal, write_seeds};

libfuzzer_sys::fuzz_target!(init: write_seeds(&wal::seeds()), |input| {
    wal::check(input);
});
