//! The tables of destinations and providers.

pub mod destinations;
pub(crate) mod providers;
pub(crate) mod series;
