//! Authentication, authorization and login throttling.

pub(crate) mod anonymous;
pub(crate) mod hidden;
pub(crate) mod permissions;
pub(crate) mod principals;
pub(crate) mod throttling;
