//! Server options, logs and operator commands.

pub(crate) mod logs;
pub(crate) mod operator;
pub(crate) mod options;
