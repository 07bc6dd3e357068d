//! The full-screen interface.
//!
//! The event loop feeds input and hub events to the sans-I/O state machine in `app`, performs the
//! effects that it returns, and renders it with `view`.

mod app;
mod ask;
pub mod completion;
mod config;
mod conversation;
mod draft;
mod entry;
mod json;
mod keys;
mod lay;
mod mention;
mod picker;
mod place;
mod remember;
mod run;
mod safe;
mod screen;
mod scrollback;
mod theme;
mod view;
mod wrap;

pub use run::run;
