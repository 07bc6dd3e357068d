//! The `hubbub legacy` subcommands.

pub(crate) mod blob;
pub(crate) mod points;
pub(crate) mod progress;
