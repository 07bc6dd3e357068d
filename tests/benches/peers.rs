//! Compares `hubbubd` with other brokers. The code is in [`hubbub_benches::comparison`], because a
//! benchmark target without libtest's harness cannot have unit tests.

fn main() -> std::process::ExitCode {
    hubbub_benches::comparison::main()
}
