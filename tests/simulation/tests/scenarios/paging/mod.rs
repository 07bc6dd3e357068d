//! Routes, alerts, silences and monitors, as seen by a webhook receiver.

mod alerts;
mod changes;
mod crashes;
mod monitors;
mod news;
mod people;
mod phones;
mod retries;
mod routes;
mod self_check;
mod storms;
mod weeks;
