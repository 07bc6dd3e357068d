//! The measurements, and how fast each may grow.

use crate::results::Sweep;
use serde::{Deserialize, Serialize};

/// A measurement that is taken at every size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    Start,
    Memory,
    IdleHub,
    IdlePostgres,
    Quiet,
    PublishOrdinary,
    PublishDurable,
    CreateOrdinary,
    CreateDurable,
    ReplayChannel,
    ReplaySelective,
    ReplayAll,
    ReplayCached,
    Expire,
    ExpireScattered,
    IngestionRate,
    ExpiryRate,
}

/// How a cost may depend on the size of the database.
#[derive(Clone, Copy)]
pub(crate) enum Complexity {
    Constant,
    Logarithmic,
    Linear,
}

impl Complexity {
    /// Returns the factor by which the cost grows between two sizes.
    pub(crate) fn factor(self, from: usize, to: usize) -> f64 {
        match self {
            Complexity::Constant => 1.0,
            Complexity::Logarithmic => (to as f64).log(from as f64),
            Complexity::Linear => to as f64 / from as f64,
        }
    }
}

impl Metric {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Metric::Start => "Start",
            Metric::Memory => "Memory",
            Metric::IdleHub => "Idle, hubbubd",
            Metric::IdlePostgres => "Idle, PostgreSQL",
            Metric::Quiet => "Two messages a second",
            Metric::PublishOrdinary => "Publish, ordinary",
            Metric::PublishDurable => "Publish, durable",
            Metric::CreateOrdinary => "New channel, ordinary",
            Metric::CreateDurable => "New channel, durable",
            Metric::ReplayChannel => "Replay, one channel",
            Metric::ReplaySelective => "Replay, ten channels",
            Metric::ReplayAll => "Replay, all channels",
            Metric::ReplayCached => "Replay, just published",
            Metric::Expire => "Expiry",
            Metric::ExpireScattered => "Expiry, one per channel",
            Metric::IngestionRate => "Burst, ingestion",
            Metric::ExpiryRate => "Burst, expiry",
        }
    }

    pub(crate) fn unit(self) -> &'static str {
        match self {
            Metric::Start => "ms",
            Metric::Memory => "MiB",
            Metric::IdleHub | Metric::IdlePostgres | Metric::Quiet => "% CPU",
            Metric::IngestionRate | Metric::ExpiryRate => "k/s",
            _ => "µs",
        }
    }

    /// Converts a value to a cost, for which less is better.
    pub(crate) fn cost(self, value: f64) -> f64 {
        match self {
            Metric::IngestionRate | Metric::ExpiryRate => value.recip(),
            _ => value,
        }
    }

    /// Returns the fastest growth that is acceptable.
    pub(crate) fn complexity(self, sweep: Sweep) -> Complexity {
        match self {
            // A server loads the counters of all channels, up to `--max-channels`.
            Metric::Start | Metric::Memory if sweep == Sweep::Channels => Complexity::Linear,
            Metric::Start
            | Metric::Memory
            | Metric::IdleHub
            | Metric::IdlePostgres
            | Metric::Quiet => Complexity::Constant,
            _ => Complexity::Logarithmic,
        }
    }
}
