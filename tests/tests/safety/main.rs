//! Regression tests for the guarantees in SECURITY.md and for data loss, with one module per class of defect.

#![allow(clippy::unwrap_used)]

mod bounds;
mod commands;
mod database;
mod extremes;
mod lists;
mod replay;
mod retention;
mod text;
mod web;
