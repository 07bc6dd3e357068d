//! The services that the server answers itself, most of them for clients of the older systems: the table of
//! them, and the functions behind it. The server decides when and on which thread a function runs.
//!
//! Nothing here opens a socket or a file, starts a task or takes a lock. Random bytes and the time of a uuid
//! are all that comes from the system.

pub mod factor;
pub mod fibonacci;
mod normalize;
mod random;
mod task;
pub mod text;

pub use task::{CancellationFlag, Cost, Task};

use hubbub_shared::refusal::ProtocolError;

/// One service that the server answers itself.
#[derive(Debug)]
pub struct Builtin {
    /// The name under which clients request it.
    pub name: &'static str,
    /// What the command `services` says about it.
    pub about: &'static str,
    /// What it takes to answer a request.
    pub cost: fn(&Task<'_>) -> Cost,
    /// The answer, as JSON.
    pub handler: fn(&Task<'_>) -> Result<String, ProtocolError>,
    /// Whether clients may offer the service too. While one does, the server leaves it to them.
    pub replaceable: bool,
}

/// All of them, by name.
pub const BUILTINS: &[Builtin] = &[
    Builtin {
        name: "echo",
        about: "answers with what it was asked",
        cost: |_| Cost::Inline,
        handler: text::echo,
        replaceable: false,
    },
    Builtin {
        name: "factor",
        about: "the prime factors of a whole number",
        cost: factor::cost,
        handler: factor::handle,
        replaceable: false,
    },
    Builtin {
        name: "fibonacci",
        about: "the Fibonacci number of an index, exact",
        cost: fibonacci::cost,
        handler: fibonacci::handle,
        replaceable: false,
    },
    Builtin {
        name: "normalize",
        about: "brings the name of a person or an organisation to its canonical form",
        cost: |_| Cost::Short,
        handler: normalize::handle,
        replaceable: true,
    },
    Builtin {
        name: "palindrome",
        about: "whether a text reads the same backwards, white space aside",
        cost: |task| task.inline_up_to(4 << 10),
        handler: text::palindrome,
        replaceable: false,
    },
    Builtin {
        name: "points",
        about: "16 random bytes, and the two points that they stand for",
        cost: |_| Cost::Inline,
        handler: random::points,
        replaceable: false,
    },
    Builtin {
        name: "reverse",
        about: "reverses a text by grapheme cluster",
        cost: |task| task.inline_up_to(512),
        handler: text::reverse,
        replaceable: false,
    },
    Builtin {
        name: "uuid",
        about: "answers a title with a fresh uuid",
        cost: |task| task.inline_up_to(4 << 10),
        handler: random::uuid,
        replaceable: false,
    },
];
