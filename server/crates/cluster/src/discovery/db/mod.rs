//! The tables in which servers find and count each other.

pub mod peers;
pub mod redundancy;
