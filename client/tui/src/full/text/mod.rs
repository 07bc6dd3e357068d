//! Text processing for display: sanitizing, wrapping, mentions and JSON formatting.

pub(crate) mod json;
pub(crate) mod mention;
pub(crate) mod sanitize;
pub(crate) mod wrap;
