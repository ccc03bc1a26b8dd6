//! End-to-end tests of the example programs.
//!
//! These are separate from `engine` because they run the compiled examples, which `cargo test --test NAME` does not build.
//! Run plain `cargo test`, or `cargo build --examples` first.

mod graceful_shutdown;
mod quickstart;

/// Returns the path of an example. Cargo builds examples with the tests, but gives tests only the paths of binaries.
fn example(name: &str) -> std::path::PathBuf {
    let test = std::env::current_exe().unwrap(); // target/<profile>/build/thalweg/<hash>/out/examples-<hash>
    let profile = test.ancestors().nth(5).unwrap();
    let example = profile.join("examples").join(name).with_extension(std::env::consts::EXE_EXTENSION);
    assert!(example.exists(), "{} is missing: cargo build --example {name}", example.display());
    example
}
