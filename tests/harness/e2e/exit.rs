//! The exit codes of `hubbub`. They are duplicated here instead of imported, so that the tests fail
//! if a code changes.

/// The hub rejected the command.
pub const EXIT_REJECTED: i32 = 1;
/// The arguments or the configuration are invalid.
pub const EXIT_USAGE: i32 = 2;
/// The hub was unreachable, or the connection was lost.
pub const EXIT_NO_CONNECTION: i32 = 3;
/// The command timed out.
pub const EXIT_TIMEOUT: i32 = 4;
/// `config diff` has found a difference.
pub const EXIT_DIFFERS: i32 = 5;
/// The answer to `ask` is no.
pub const EXIT_DECLINED: i32 = 6;
/// 128 plus the number of SIGINT.
pub const EXIT_SIGINT: i32 = 130;
/// 128 plus the number of SIGTERM.
pub const EXIT_SIGTERM: i32 = 143;
