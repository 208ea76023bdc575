"""The dates of schedules beside those of `systemd-analyze calendar`, over both changes of summer time.

docs/guides/schedules.md names two cases in which they differ on purpose. `documented_additions` has the dates of those cases.
All dates are seconds since the Unix epoch.
"""

import os
import re
import subprocess
import time
from datetime import UTC, datetime, timedelta, timezone
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pytest

from .team import Team, seconds_of

HOUR, DAY = 3_600, 86_400
# The product computes only future dates.
YEAR = time.gmtime().tm_year + 2
NEW_YEAR = int(datetime(YEAR, 1, 1, tzinfo=UTC).timestamp())

# Among them are changes at midnight, by half an hour, at a quarter to the hour, and a zone whose winter time is the exception.
ZONES = ["Europe/Berlin", "America/New_York", "America/Santiago", "Australia/Lord_Howe", "Pacific/Chatham", "Europe/Dublin"]


class Daily(NamedTuple):
    """The times of each day, in the words of both programs and as numbers."""

    cron: str
    systemd: str
    hours: range
    minutes: tuple

    def is_fixed(self):
        return "*" not in "".join(self.cron.split()[:2])

    def matches(self, clock):
        return clock.hour in self.hours and clock.minute in self.minutes


DAILY = [
    Daily("0 0 * * *", "00:00", range(1), (0,)),
    Daily("30 1 * * *", "01:30", range(1, 2), (30,)),
    Daily("0 2 * * *", "02:00", range(2, 3), (0,)),
    Daily("30 2 * * *", "02:30", range(2, 3), (30,)),
    Daily("0 3 * * *", "03:00", range(3, 4), (0,)),
    Daily("30 23 * * *", "23:30", range(23, 24), (30,)),
    Daily("15,45 0-3 * * *", "0..3:15,45", range(4), (15, 45)),
    Daily("30 * * * *", "*:30", range(24), (30,)),
    # With `0/2:00`, systemd 252 finds no date after a skipped midnight.
    Daily("0 */2 * * *", "0,2,4,6,8,10,12,14,16,18,20,22:00", range(0, 24, 2), (0,)),
    Daily("*/20 2 * * *", "02:0/20", range(2, 3), (0, 20, 40)),
]


@pytest.fixture(scope="module")
def alice(module_sandbox):
    return Team(module_sandbox, has_worker=False).alice


def date_text(date):
    return time.strftime("%FT%TZ", time.gmtime(date))


def our_dates(alice, cron, zone, start, end):
    """Each next date is the first run of a schedule that begins just after the previous date."""
    dates = []
    while start < end:
        batch = {"begin": date_text(start + 1), "launch": {"launcher": "command", "args": ["true"]}}
        schedule = alice.api("/v1/schedules/probe", "PUT", {"every": cron, "zone": zone, "job": {"batch": batch}})
        following = int(seconds_of(schedule["next_run_at"]))
        assert following > start
        dates.append(start := following)
    return [date for date in dates if date < end]


def systemd_dates(expressions, zone, start, end):
    dates = set()
    for expression in expressions:
        command = ["systemd-analyze", "calendar", "--iterations=100", f"--base-time=@{start}", f"{expression} {zone}"]
        printed = subprocess.check_output(command, env=os.environ | {"TZ": "UTC", "LC_ALL": "C"}, text=True, timeout=60)
        found = [int(seconds_of(f"{day}T{clock}Z")) for day, clock in re.findall(r": \w{3} (\S+) (\S+) UTC", printed)]
        assert found[-1] >= end, printed
        dates.update(date for date in found if date < end)
    return dates


def offset_at(date, zone):
    return int(datetime.fromtimestamp(date, ZoneInfo(zone)).utcoffset().total_seconds())


def change_of(zone, direction):
    """The date at which the clocks go forward (1) or back (-1), and the seconds by which they do."""
    for date in range(NEW_YEAR, NEW_YEAR + 365 * DAY, 900):
        shift = (offset_at(date, zone) - offset_at(date - 1, zone)) * direction
        if shift > 0:
            return date, shift
    raise AssertionError(f"{zone} has no summer time in {YEAR}; choose another zone")


def documented_additions(daily, zone, direction):
    change, shift = change_of(zone, direction)

    def matches(date, offset):
        return daily.matches(datetime.fromtimestamp(date, timezone(timedelta(seconds=offset))))

    minutes = range(change, change + shift, 60)
    if direction == 1 and daily.is_fixed():
        # The fixed times that the change skips get one run, at the change.
        return {change for date in minutes if matches(date, offset_at(change - 1, zone))}
    if direction == -1 and not daily.is_fixed():
        # A `*` runs again in the repeated time.
        return {date for date in minutes if matches(date, offset_at(change, zone))}
    return set()


@pytest.mark.parametrize("direction", [1, -1], ids=["forward", "back"])
@pytest.mark.parametrize("zone", ZONES)
def test_the_dates_around_a_change_are_systemds_and_the_documented_additions(alice, zone, direction):
    change, _ = change_of(zone, direction)
    ours, expected, additions = {}, {}, set()
    for daily in DAILY:
        margin = 4 * HOUR if len(daily.hours) > 4 else DAY + 4 * HOUR
        span = (change - margin, change + margin)
        added = documented_additions(daily, zone, direction)
        ours[daily.cron] = [date_text(date) for date in our_dates(alice, daily.cron, zone, *span)]
        expected[daily.cron] = [date_text(date) for date in sorted(systemd_dates([daily.systemd], zone, *span) | added)]
        additions |= added

    assert ours == expected
    assert additions, "no expression meets this zone's change"


@pytest.mark.parametrize(
    ("cron", "expressions", "days"),
    [
        ("0 6 1,15 * *", ["*-*-01,15 06:00"], 365),
        ("0 0 L * *", ["*-*~01 00:00"], 365),
        ("0 12 31 * *", ["*-*-31 12:00"], 365),
        ("0 12 29 2 *", ["*-02-29 12:00"], 9 * 365),
        ("0 9 * MAR,OCT 7", ["Sun *-03,10-* 09:00"], 365),
        ("*/30 8-9 * * MON-FRI", ["Mon..Fri 8..9:0/30"], 7),
        # For systemd a day must match both fields, so it needs two expressions.
        ("0 0 13 * FRI", ["*-*-13 00:00", "Fri 00:00"], 90),
        ("@weekly", ["Sun 00:00"], 30),
        ("@monthly", ["monthly"], 365),
    ],
)
def test_the_days_are_systemds(alice, cron, expressions, days):
    span = (NEW_YEAR, NEW_YEAR + days * DAY)
    expected = sorted(systemd_dates(expressions, "America/New_York", *span))
    assert expected and our_dates(alice, cron, "America/New_York", *span) == expected


@pytest.mark.parametrize(
    ("every", "direction", "begin", "local_run"),
    [
        ("30 2 * * *", 1, "00:00", "03:00:00 CEST"),
        ("30 2 * * *", -1, "00:00", "02:30:00 CEST"),
        ("30 * * * *", 1, "01:31", "03:30:00 CEST"),
        ("30 * * * *", -1, "02:31", "02:30:00 CET"),
    ],
)
def test_submit_prints_the_runs_of_the_manuals_table(alice, every, direction, begin, local_run):
    day = date_text(change_of("Europe/Berlin", direction)[0])[:10]
    timing = ["--every", every, "--zone", "Europe/Berlin", "--begin", f"{day}T{begin}"]
    done = alice.run("submit", "table", *timing, "--launcher", "command", "--", "true")
    assert f"runs next at {day} {local_run}" in done.stdout + done.stderr, done
