//! The parameters of a fleet client's disk write test, and their validation.

use std::time::Duration;

/// Bytes per megabyte.
pub(super) const MB: f64 = 1e6;
/// The minimum chunk size, as in the protocol's original client. A chunk is the amount of data
/// written between two syncs to disk.
const MIN_CHUNK_MB: f64 = 10.0;
/// The maximum file size (1 TB); a larger value is probably a typo.
const MAX_FILE_MB: f64 = 1e6;
/// The maximum run time (one week).
const MAX_RUNTIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// The validated parameters of a test.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Plan {
    /// How long to write.
    pub runtime: Duration,
    pub chunk_mb: f64,
    pub file_mb: f64,
}

impl Plan {
    /// Validates the parameters. The error names the option to change.
    pub(super) fn new(runtime: Duration, chunk_mb: f64, file_mb: f64) -> Result<Plan, String> {
        if !(chunk_mb.is_finite() && chunk_mb >= MIN_CHUNK_MB) {
            return Err(format!(
                "a chunk of {chunk_mb} MB is too small; --chunk-size must be at least \
                 {MIN_CHUNK_MB}"
            ));
        }
        if !(file_mb.is_finite() && file_mb <= MAX_FILE_MB) {
            return Err(format!(
                "a file of {file_mb} MB is too large; --file-size must be at most {MAX_FILE_MB}"
            ));
        }
        if chunk_mb > file_mb {
            return Err(format!(
                "a chunk of {chunk_mb} MB is larger than its file of {file_mb} MB; raise \
                 --file-size or lower --chunk-size"
            ));
        }
        if runtime.is_zero() || runtime > MAX_RUNTIME {
            return Err(
                "--runtime must be positive and at most one week, such as 15 or 2m".to_owned(),
            );
        }
        Ok(Plan {
            runtime,
            chunk_mb,
            file_mb,
        })
    }

    pub(super) fn chunk_bytes(&self) -> u64 {
        (self.chunk_mb * MB) as u64
    }

    pub(super) fn file_bytes(&self) -> u64 {
        (self.file_mb * MB) as u64
    }

    /// Returns the run time in microseconds.
    pub(super) fn runtime_us(&self) -> u64 {
        u64::try_from(self.runtime.as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns the peak disk usage in bytes: one complete file plus the file being written.
    pub(super) fn required_space(&self) -> u64 {
        2 * self.file_bytes()
    }

    /// Checks that two files can be written within the run time. `trial_time` is how long it took
    /// to write one chunk.
    pub(super) fn check_feasible(&self, trial_time: Duration) -> Result<(), String> {
        let mb_per_second = self.chunk_mb / trial_time.as_secs_f64().max(1e-6);
        let needed = 2.0 * self.file_mb / mb_per_second;
        if needed <= self.runtime.as_secs_f64() {
            return Ok(());
        }
        Err(format!(
            "two files of {} MB do not fit into {}: a trial chunk of {} MB took {:.2} s, so they \
             would take {:.1} s; raise --runtime or lower --file-size",
            self.file_mb,
            humantime::format_duration(self.runtime),
            self.chunk_mb,
            trial_time.as_secs_f64(),
            needed,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seconds: u64, chunk: f64, file: f64) -> Result<Plan, String> {
        Plan::new(Duration::from_secs(seconds), chunk, file)
    }

    #[test]
    fn out_of_range_parameters_are_rejected() {
        assert!(plan(15, 10.0, 50.0).is_ok() && plan(15, 50.0, 50.0).is_ok());
        assert!(
            plan(15, 9.9, 50.0)
                .is_err_and(|error| error.contains("--chunk-size must be at least 10"))
        );
        assert!(plan(15, f64::NAN, 50.0).is_err() && plan(15, 10.0, f64::NAN).is_err());
        assert!(plan(15, 20.0, 10.0).is_err_and(|error| error.contains("larger than its file")));
        assert!(
            plan(15, 10.0, 1e7).is_err_and(|error| error.contains("--file-size must be at most"))
        );
        assert!(plan(0, 10.0, 50.0).is_err_and(|error| error.contains("--runtime")));
    }

    #[test]
    fn two_files_must_fit_into_run_time() {
        let plan = plan(10, 10.0, 50.0).expect("valid plan");
        assert_eq!(
            (plan.chunk_bytes(), plan.file_bytes(), plan.required_space()),
            (10_000_000, 50_000_000, 100_000_000)
        );
        assert_eq!(plan.check_feasible(Duration::from_secs(1)), Ok(()));
        assert_eq!(plan.check_feasible(Duration::ZERO), Ok(()));
        let error = plan
            .check_feasible(Duration::from_secs(2))
            .expect_err("two files would take 20 s");
        assert!(
            error.contains("do not fit into 10s") && error.contains("they would take 20.0 s"),
            "{error}"
        );
    }
}
