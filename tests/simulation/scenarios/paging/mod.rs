//! Routes, alerts, who is paged for them, silences and monitors, as seen by a webhook receiver.

mod activity;
mod alerts;
mod calendar;
mod changes;
mod contacts;
mod coverage;
mod crashes;
mod drill;
mod escalation_clock;
mod hand_overs;
mod levels;
mod monitors;
mod news;
mod people;
mod phones;
mod policies;
mod redundancy;
mod retries;
mod rotations;
mod routes;
mod self_check;
mod silences;
mod storms;
mod urgency;
mod weeks;
