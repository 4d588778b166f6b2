//! Formats quantities for display, with about three digits and no space, to fit narrow columns.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, Utc};

/// `999B`, `1.2KiB`, `120MiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    scaled(bytes as f64, 1024.0, ["B", "KiB", "MiB", "GiB", "TiB"])
}

/// A number or a rate: `0.3`, `999`, `12.3k`.
pub(crate) fn count(count: f64) -> String {
    match count > 0.0 && count < 0.95 {
        true => format!("{count:.1}"),
        false => scaled(count, 1000.0, ["", "k", "M", "G", "T"]),
    }
}

/// `250ms`, `4.2s`, `4m05s`, `3h20m`, `12d03h`.
pub(crate) fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{}ms", duration.as_millis()),
        s @ ..10 => format!("{s}.{}s", duration.subsec_millis() / 100),
        s @ ..60 => format!("{s}s"),
        s @ ..3600 => format!("{}m{:02}s", s / 60, s % 60),
        s @ ..86_400 => format!("{}h{:02}m", s / 3600, s / 60 % 60),
        s => format!("{}d{:02}h", s / 86_400, s / 3600 % 24),
    }
}

/// A duration in milliseconds, as the API reports it.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A time in milliseconds since 1970, as the API reports it.
pub(crate) fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, millis)
}

/// `2026-03-01 04:05:06`, in UTC.
pub(crate) fn date_time(unix_millis: u64) -> String {
    let time = i64::try_from(unix_millis)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC)
        .format("%F %T")
        .to_string()
}

fn scaled(mut value: f64, step: f64, units: [&str; 5]) -> String {
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < units.len() {
        value /= step;
        unit += 1;
    }
    let decimals = usize::from(unit > 0 && value < 99.95);
    format!("{value:.decimals$}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_know_leap_years() {
        let dates = [0, 951_868_799, 4_107_542_400].map(|s| date_time(s * 1000));
        let expected = [
            "1970-01-01 00:00:00",
            "2000-02-29 23:59:59",
            "2100-03-01 00:00:00",
        ];
        assert_eq!(dates, expected);
    }

    #[test]
    fn rounding_adds_no_digit() {
        let sizes = [0, 999, 1000, 102_380, 5 << 20].map(bytes);
        assert_eq!(sizes, ["0B", "999B", "1.0KiB", "100KiB", "5.0MiB"]);
        let counts = [0.0, 0.33, 999.6, 12_340.0].map(count);
        assert_eq!(counts, ["0", "0.3", "1.0k", "12.3k"]);
        let times = [250, 9_999, 245_000, 90_000_000].map(Duration::from_millis);
        assert_eq!(times.map(duration), ["250ms", "9.9s", "4m05s", "1d01h"]);
    }
}
