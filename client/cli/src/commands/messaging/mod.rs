//! Subcommands that publish, subscribe and serve requests.

pub(crate) mod attachment;
pub(crate) mod buttons;
pub(crate) mod checkpoint;
pub(crate) mod connection;
pub(crate) mod direct;
pub(crate) mod exec;
pub(crate) mod key;
pub(crate) mod publish;
pub(crate) mod schedules;
pub(crate) mod serve;
pub(crate) mod shutdown;
pub(crate) mod stdin;
pub(crate) mod subscribe;
pub(crate) mod template;
pub(crate) mod transfer;
