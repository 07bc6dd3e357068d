//! The tables of access control.

pub mod acl;
pub(crate) mod logins;
mod people;
