//! The full-screen interface.
//!
//! The event loop feeds input and hub events to the sans-I/O state machine in `app`, performs the
//! effects that it returns, and renders it with `view`.

pub(crate) mod text;
pub(crate) mod model;
pub mod input;
mod app;
mod query;
mod config;
mod event_loop;
mod screen;
mod view;

pub use event_loop::run;
