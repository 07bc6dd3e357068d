//! Process-wide facilities of the server: the async runtime, logging, panic handling and private
//! files.

pub mod files;
pub mod logging;
pub mod rt;
pub mod supervisor;
