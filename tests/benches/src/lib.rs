//! The code that several benchmarks share, and the comparison with other brokers.

pub mod comparison;
pub mod connection;
mod count;
pub mod net;
pub mod peers;
pub mod report;
pub mod server;
pub mod text;
pub mod trend;

/// Returns `true` if the benchmark was started by `cargo bench`. Otherwise, prints how to start it.
///
/// `cargo test --all-targets` also runs benchmarks, but without `--bench` and with libtest's options.
pub fn is_requested(name: &str) -> bool {
    let is_requested = std::env::args().any(|arg| arg == "--bench");
    if !is_requested {
        println!("{name}: run with cargo bench -p hubbub-benches --bench {name}");
    }
    is_requested
}
