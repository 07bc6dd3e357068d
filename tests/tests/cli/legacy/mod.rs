//! The `hubbub legacy` subcommands.

pub(crate) mod progress;
pub(crate) mod blob;
pub(crate) mod points;

