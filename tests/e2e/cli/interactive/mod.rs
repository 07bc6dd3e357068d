//! The line-based interactive modes of `hubbub`.

pub(crate) mod plain;
pub(crate) mod script;
