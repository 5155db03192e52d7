//! Tests of expressions: daylight saving time, catch-up, error messages, and a comparison with a plain model.

use proptest::prelude::*;

use super::*;

const MINUTE_MS: i64 = 60_000;
/// Lord Howe shifts by half an hour, and Santiago at midnight.
const ZONES: [&str; 5] =
    ["UTC", "Europe/Berlin", "Australia/Lord_Howe", "America/Santiago", "Asia/Kathmandu"];
/// The day before each change of those zones in 2027.
const DAYS: [&str; 5] = ["2027-03-27", "2027-10-30", "2027-04-03", "2027-10-02", "2027-09-04"];

fn ms(time: &str) -> i64 {
    format!("{time}:00Z").parse::<Timestamp>().unwrap().as_millisecond()
}

#[test]
fn daylight_saving_time_neither_drops_nor_repeats_a_fixed_time() {
    for (schedule, times) in [
        ("30 2 * * *", ["2027-03-27T01:30", "2027-03-28T01:00", "2027-03-29T00:30"]),
        ("30 2 * * *", ["2027-10-30T00:30", "2027-10-31T00:30", "2027-11-01T01:30"]),
        ("30 2,14 * * *", ["2027-03-27T13:30", "2027-03-28T01:00", "2027-03-28T12:30"]),
        ("30 2,14 * * *", ["2027-10-30T12:30", "2027-10-31T00:30", "2027-10-31T13:30"]),
        ("@hourly", ["2027-10-31T00:00", "2027-10-31T01:00", "2027-10-31T02:00"]),
        ("@every 1d", ["2027-03-27T00:00", "2027-03-28T00:00", "2027-03-29T00:00"]),
    ] {
        let calendar = TickCalendar::parse(schedule, "Europe/Berlin").unwrap();
        let ticks: Vec<i64> = calendar.ticks_from(ms(times[0])).take(3).collect();
        assert_eq!(ticks, times.map(ms), "{schedule} from {}", times[0]);
    }
}

#[test]
fn newest_tick_and_those_within_the_catch_up_time_are_kept() {
    for schedule in ["@every 1m", "* * * * *"] {
        let calendar = TickCalendar::parse(schedule, "UTC").unwrap();
        for (now_ms, catch_up_ms, minute) in [
            (-1, 0, 0_i64),
            (MINUTE_MS - 1, 0, 0),
            (MINUTE_MS, 0, 1),
            (11 * MINUTE_MS - 1, 1_000, 10),
            (10 * MINUTE_MS, 150_000, 8),
            (10 * MINUTE_MS, u64::MAX, 0),
        ] {
            let expected = (minute * MINUTE_MS, minute.unsigned_abs());
            assert_eq!(calendar.skip_missed(0, now_ms, catch_up_ms), expected, "{schedule} at {now_ms}");
        }
        assert_eq!(calendar.skip_missed(0, 5_000 * MINUTE_MS + 1, 0).0, 5_000 * MINUTE_MS);
    }
}

#[test]
fn either_day_field_is_enough_without_a_plus_and_a_step_causes_a_warning() {
    // 1 January 2027 is a Friday.
    for (days, day, warns) in [
        ("1-7 * */7", 1, true),
        ("*/2 * MON", 1, true),
        ("1-7 * SUN", 1, false),
        ("1-7 * +SUN", 3, false),
        ("1-7 * +*/7", 3, false),
        ("*/2 * +MON", 11, false),
        ("* * */7", 3, false),
        ("*/2 * *", 1, false),
    ] {
        let schedule = format!("0 9 {days}");
        let tick_ms = TickCalendar::parse(&schedule, "UTC").unwrap().next_after(ms("2027-01-01T00:00"));
        assert_eq!(tick_ms, Some(ms(&format!("2027-01-{day:02}T09:00"))), "{schedule}");
        assert_eq!(wire::units::schedule_warning(&schedule).is_some(), warns, "{schedule}");
    }
}

#[test]
fn errors_point_at_the_mistake() {
    for (schedule, zone, expected) in [
        ("60 2 * * *", "UTC", "the minute field \"60\""),
        ("0 24 * * *", "UTC", "the hour field \"24\""),
        ("0 0 0 * *", "UTC", "the day of month field \"0\""),
        ("0 0 * JANUARY *", "UTC", "the month field \"JANUARY\""),
        ("0 0 * * 8", "UTC", "the day of week field \"8\""),
        ("*/0 * * * *", "UTC", "the minute field \"*/0\""),
        ("*/90 * * * *", "UTC", "a step above 60"),
        ("0\n0 * * *", "UTC", "a control character"),
        ("0 0 0 * * *", "UTC", "found 6"),
        ("", "UTC", "found 0"),
        ("@reboot", "UTC", "unknown alias"),
        ("@every 1500ms", "UTC", "whole seconds"),
        ("@every 0s", "UTC", "from 1s"),
        ("@every", "UTC", "with a unit"),
        ("@daily", "Europe/Berln", "did you mean \"Europe/Berlin\""),
        ("@daily", "new york", "did you mean \"America/New_York\""),
        ("@daily", "GMT+2", "IANA name"),
    ] {
        let error = TickCalendar::parse(schedule, zone).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(TickCalendar::parse("0 0 30 2 *", "UTC").unwrap().next_after(0), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The model visits every minute. A fixed time is due when the local clock first reaches or passes it, and a
    /// wildcard whenever the local clock shows it.
    #[test]
    fn ticks_match_a_scan_of_the_local_clock(
        minute in 0..60_i64,
        hours in proptest::option::of(proptest::collection::btree_set(prop_oneof![0..4_i64, 0..24_i64], 1..4)),
        zone in proptest::sample::select(&ZONES[..]),
        day in proptest::sample::select(&DAYS[..]),
        probe_ms in 0..2 * 1440 * MINUTE_MS,
    ) {
        let field = hours.as_ref().map(|hours| hours.iter().map(i64::to_string).collect::<Vec<_>>().join(","));
        let calendar = TickCalendar::parse(&format!("{minute} {} * * *", field.as_deref().unwrap_or("*")), zone).unwrap();
        let (zone, start_ms) = (TimeZone::get(zone).unwrap(), ms(&format!("{day}T00:00")));
        let local = |ms: i64| {
            ms / MINUTE_MS + i64::from(zone.to_offset(Timestamp::from_millisecond(ms).unwrap()).seconds()) / 60
        };
        let (mut expected, mut reached) = (Vec::new(), local(start_ms));
        for time_ms in (1..=4 * 1440).map(|minutes| start_ms + minutes * MINUTE_MS) {
            let now = local(time_ms);
            let is_due = match &hours {
                Some(hours) => (reached + 1..=now).any(|at| at % 60 == minute && hours.contains(&(at / 60 % 24))),
                None => now % 60 == minute,
            };
            expected.extend(is_due.then_some(time_ms));
            reached = reached.max(now);
        }
        prop_assert_eq!(&calendar.ticks_from(start_ms).skip(1).take(expected.len()).collect::<Vec<_>>(), &expected);
        let probe_ms = start_ms + probe_ms;
        let newest = expected.iter().rposition(|tick_ms| *tick_ms <= probe_ms).unwrap_or(0);
        prop_assert_eq!(calendar.skip_missed(expected[0], probe_ms, 0), (expected[newest], newest as u64));
        prop_assert_eq!(calendar.next_after(probe_ms), expected.into_iter().find(|tick_ms| *tick_ms > probe_ms));
    }

    #[test]
    fn arbitrary_text_is_rejected_or_has_later_ticks(
        schedule in "((\\*|[0-9]{1,2}|[-0-9*/,LW#?+äß]{1,5}|MON|JAN) ){5}|@every [0-9]{0,22}[a-z]{0,2}|\\PC{0,20}",
        time_ms in 0..4_000_000_000_000_i64,
    ) {
        match TickCalendar::parse(&schedule, "Europe/Berlin") {
            Ok(calendar) => prop_assert!(calendar.next_after(time_ms).is_none_or(|tick_ms| tick_ms > time_ms && tick_ms % 1000 == 0)),
            Err(error) => prop_assert_eq!(error.code, ErrorCode::InvalidCron),
        }
    }
}
