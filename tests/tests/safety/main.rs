//! Regression tests for data loss and for the guarantees in SECURITY.md, with one module per class
//! of defect.

#![allow(clippy::unwrap_used)]

mod storage;
mod limits;
mod access;
mod commands;
mod fixture;
mod text;
mod web;
