//! Support for the benchmarks' entry points.

/// Returns `true` if the benchmark was started by `cargo bench`. Otherwise, prints how to start it.
///
/// `cargo test --all-targets` also runs benchmarks, but without `--bench` and with libtest's options.
pub fn is_requested(name: &str) -> bool {
    let is_requested = std::env::args().any(|arg| arg == "--bench");
    if !is_requested {
        println!("{name}: run with cargo bench -p hubbub-tests --bench {name}");
    }
    is_requested
}
