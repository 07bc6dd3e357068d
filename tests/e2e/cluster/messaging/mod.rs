//! Messages, requests and schedules across servers.

pub(crate) mod deduplication;
pub(crate) mod replay;
pub(crate) mod requests;
pub(crate) mod routing;
pub(crate) mod schedules;
