//! Regression tests for data loss and for the guarantees in SECURITY.md, with one module per class
//! of defect.

#![allow(clippy::unwrap_used)]

mod anonymous;
mod bounds;
mod commands;
mod database;
mod extremes;
mod fixture;
mod lists;
mod metadata;
mod principals;
mod quotas;
mod replay;
mod retention;
mod rights;
mod text;
mod throttling;
mod web;
