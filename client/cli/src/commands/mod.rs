//! The subcommands of `hubbub`.

pub(crate) mod admin;
pub(crate) mod alerting;
pub(crate) mod bench;
pub(crate) mod config;
pub(crate) mod conversations;
pub(crate) mod docs;
pub(crate) mod lists;
pub(crate) mod login;
pub(crate) mod messaging;
pub(crate) mod people;
pub(crate) mod ping;
pub(crate) mod properties;
pub(crate) mod run;
pub(crate) mod runner;
pub(crate) mod target;
