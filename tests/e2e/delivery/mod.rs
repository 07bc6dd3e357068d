//! Routes, contact methods, policies, alerts, silences and monitors, as seen by a webhook receiver.
//!
//! A publish is acknowledged only after its deliveries are queued. So once a destination's queue is
//! empty, its target has received everything that it ever will, which is how the tests prove that
//! something was not sent. Rules that depend on time are tested in `tests/simulation`.

mod access;
mod alerts;
mod audit;
mod crashes;
pub(crate) mod fixture;
mod monitors;
mod oncall;
mod ownership;
mod private_topics;
mod privileges;
mod routes;
mod stores;
