//! Messages, requests and schedules across servers.

pub(crate) mod replay;
pub(crate) mod routing;
pub(crate) mod deduplication;
pub(crate) mod requests;
pub(crate) mod schedules;

