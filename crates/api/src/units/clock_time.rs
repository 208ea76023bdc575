//! Durations as Slurm writes them: `1:30:00`, `2-00:00:00`, `2-12:30` and `2-12`.

pub(super) const PATTERN: &str = "[0-9]+(:[0-9]{1,2}){2}|[0-9]+-[0-9]{1,2}(:[0-9]{1,2}){0,2}";

/// `None` if `text` has no such form.
pub(super) fn milliseconds(text: &str) -> Option<Result<u64, &'static str>> {
    let (days, clock) = text.split_once('-').map_or((None, text), |(days, clock)| (Some(days), clock));
    let fields: Vec<&str> = days.into_iter().chain(clock.split(':')).collect();
    let is_number = |field: &&str| !field.is_empty() && field.bytes().all(|byte| byte.is_ascii_digit());
    if !fields.iter().all(is_number) || fields[1..].iter().any(|field| field.len() > 2) {
        return None;
    }
    let units_ms: &[u64] = match (days, fields.len()) {
        (Some(_), 2..=4) => &[86_400_000, 3_600_000, 60_000, 1_000],
        (None, 3) => &[3_600_000, 60_000, 1_000],
        (None, 2) => return Some(Err("it could be hours or minutes, so write `1:30:00` or `0:01:30`")),
        _ => return None,
    };
    let parts = fields.iter().zip(units_ms);
    let parts = parts.map(|(field, unit_ms)| field.parse().unwrap_or(u64::MAX).saturating_mul(*unit_ms));
    Some(super::in_range(parts.fold(0, u64::saturating_add).into()))
}

#[cfg(test)]
mod tests {
    use crate::units::DurationText;

    #[test]
    fn the_times_of_slurm_are_read_unless_they_are_ambiguous() {
        for (text, meant) in [
            ("1:30:00", "90m"),
            ("2-00:00:00", "2d"),
            ("1-12", "36h"),
            ("0-1:30", "90m"),
            ("100:00:01", "360001s"),
        ] {
            assert_eq!(DurationText::parse(text).unwrap().to_string(), meant);
        }
        assert!(DurationText::parse("1:30").unwrap_err().contains("hours or minutes"));
        for refused in
            ["1:2:3:4", "-1:00:00", "1::00", "1-", "1:00:100", "9999-00", "99999999999999999999:00:00"]
        {
            assert!(DurationText::parse(refused).is_err(), "{refused} is taken");
        }
    }
}
