//! Regression tests for data loss and for the guarantees in SECURITY.md, with one module per class
//! of defect.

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
