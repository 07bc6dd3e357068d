//! The tables of access control.

pub mod acl;
mod people;
