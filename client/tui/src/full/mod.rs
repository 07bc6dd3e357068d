//! The full-screen interface.
//!
//! The event loop feeds input and hub events to the sans-I/O state machine in `app`, performs the
//! effects that it returns, and renders it with `view`.

mod app;
mod config;
mod event_loop;
pub(crate) mod input;
pub(crate) mod model;
mod query;
mod screen;
pub(crate) mod text;
mod view;

pub(crate) use event_loop::run;
