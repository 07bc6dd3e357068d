//! Built-in services, most of which exist for clients of the legacy protocols.
//!
//! Each service is a synchronous function that performs no I/O, apart from obtaining random bytes
//! and the time for a UUID. The server chooses the thread to run it on, based on its estimated
//! [`Cost`].

mod factor;
mod fibonacci;
mod normalize;
mod random;
mod task;
pub mod text;

pub use task::{CancellationFlag, Cost, Task};

use hubbub_shared::protocol::error::ProtocolError;

/// The definition of a built-in service.
#[derive(Debug)]
pub struct Builtin {
    /// The name that clients use in requests.
    pub name: &'static str,
    /// The description shown by the `services` command.
    pub description: &'static str,
    /// Estimates the CPU time needed for a request.
    pub cost: fn(&Task<'_>) -> Cost,
    /// Handles a request and returns the response as JSON.
    pub handler: fn(&Task<'_>) -> Result<String, ProtocolError>,
    /// Whether a client may provide its own implementation. While such a client is connected,
    /// requests go to it instead of the built-in handler.
    pub replaceable: bool,
}

/// All built-in services, sorted by name.
pub const BUILTINS: &[Builtin] = &[
    Builtin {
        name: "echo",
        description: "returns the request's payload",
        cost: |_| Cost::Inline,
        handler: text::echo,
        replaceable: false,
    },
    Builtin {
        name: "factor",
        description: "returns the prime factors of an integer",
        cost: factor::cost,
        handler: factor::handle,
        replaceable: false,
    },
    Builtin {
        name: "fibonacci",
        description: "returns the nth Fibonacci number",
        cost: fibonacci::cost,
        handler: fibonacci::handle,
        replaceable: false,
    },
    Builtin {
        name: "normalize",
        description: "converts the name of a person or organization to its canonical form",
        cost: |_| Cost::Short,
        handler: normalize::handle,
        replaceable: true,
    },
    Builtin {
        name: "palindrome",
        description: "checks whether a string is a palindrome, ignoring whitespace",
        cost: |task| task.cost_by_size(4 << 10),
        handler: text::palindrome,
        replaceable: false,
    },
    Builtin {
        name: "points",
        description: "returns 16 random bytes and the two points that they encode",
        cost: |_| Cost::Inline,
        handler: random::points,
        replaceable: false,
    },
    Builtin {
        name: "reverse",
        description: "reverses a string by grapheme cluster",
        cost: |task| task.cost_by_size(512),
        handler: text::reverse,
        replaceable: false,
    },
    Builtin {
        name: "uuid",
        description: "returns a new UUID, with the request's title",
        cost: |task| task.cost_by_size(4 << 10),
        handler: random::uuid,
        replaceable: false,
    },
];
