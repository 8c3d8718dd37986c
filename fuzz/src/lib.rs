//! What the fuzz targets share. `docs/internals/testing.md` explains how to run them and how to add one.
//!
//! - [`target!`]: the entry points that libFuzzer calls.
//! - [`mutator`]: mutates one field of a protobuf message, and keeps the enclosing lengths valid.
//! - [`repair`]: makes checksums valid again, so that a mutation reaches the checks behind them.
//! - [`samples`]: valid inputs from the real encoders.
//! - [`checks`]: properties that several targets assert.

mod allocator;
pub mod checks;
pub mod mutator;
pub mod repair;
pub mod samples;

use std::path::PathBuf;

/// Defines a fuzz target. `seeds` is a `fn() -> Vec<Vec<u8>>` that returns valid inputs. `run` is a `fn(&[u8])` that
/// panics on a finding.
#[macro_export]
macro_rules! target {
    ($seeds:path, $run:path) => {
        libfuzzer_sys::fuzz_target!(init: $crate::write_seeds($seeds), |input: &[u8]| $run(input));
        libfuzzer_sys::fuzz_mutator!(|buffer: &mut [u8], size: usize, max_size: usize, seed: u32| {
            $crate::mutator::mutate(buffer, size, max_size, seed)
        });
    };
}

/// Writes the seeds into the folder that `FUZZ_CORPUS` names, if it is set. libFuzzer reads its corpus afterwards.
pub fn write_seeds(seeds: fn() -> Vec<Vec<u8>>) {
    let Some(corpus) = std::env::var_os("FUZZ_CORPUS").map(PathBuf::from) else { return };
    for (number, seed) in seeds().into_iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{number}")), seed).expect("the corpus is writable");
    }
}

/// Empties this process's temporary folder, and returns it.
pub fn scratch_dir() -> PathBuf {
    let dir = std::env::temp_dir().join(format!("quorate-fuzz-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).expect("the temporary folder is writable");
    dir
}
