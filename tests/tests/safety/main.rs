//! Regression tests for data loss and for the guarantees in SECURITY.md, with one module per class
//! of defect.

#![cfg_attr(not(feature = "system"), allow(dead_code, unused_imports))]
#![allow(clippy::unwrap_used)]

mod access;
mod commands;
mod fixture;
mod forgery;
mod limits;
mod random_commands;
mod storage;
mod stored_values;
mod text;
mod web;
