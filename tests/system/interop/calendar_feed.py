"""Compares a year of the calendar feed, parsed by icalendar, with shifts that zoneinfo computes.

Usage: calendar_feed.py HUB_URL OPERATOR_TOKEN
"""

import sys
from datetime import datetime, time, timedelta, timezone
from zoneinfo import ZoneInfo

import httpx
import icalendar

URL, TOKEN = sys.argv[1:]
HTTP = httpx.Client(base_url=URL, timeout=None, trust_env=False)
PEOPLE = ["ann", "bob", "eve"]
NOW = datetime.now(timezone.utc)
FIRST_DAY = NOW.date() + timedelta(days=2)
END = NOW + timedelta(days=365)
# The zone, the time of the hand-over, the length of a shift in hours, and the hours from Monday to Friday.
ROTATIONS = {
    "berlin": ("Europe/Berlin", time(2, 30), 24, None),
    "new-york": ("America/New_York", time(1, 30), 12, None),
    "lord-howe": ("Australia/Lord_Howe", time(2, 15), 24, None),
    "kolkata": ("Asia/Kolkata", time(12), 168, (time(9), time(17))),
    "berlin-office": ("Europe/Berlin", time(9), 168, (time(8), time(20))),
}


def command(verb, token=TOKEN, **arguments):
    response = HTTP.post(f"/v1/{verb}", auth=("", token), json=arguments)
    assert response.is_success, response.text
    return response.json()


def expected_shifts(zone, hand_over, hours, weekday_hours, override):
    """Returns (start, end, person) in UTC. With fold=0, Python resolves gaps and overlaps as RFC 5545 does."""

    def utc(local):
        return local.replace(tzinfo=ZoneInfo(zone)).astimezone(timezone.utc)

    starts = [utc(datetime.combine(FIRST_DAY, hand_over) + timedelta(hours=n * hours)) for n in range(400 * 24 // hours)]
    shifts = [(start, end, PEOPLE[n % len(PEOPLE)]) for n, (start, end) in enumerate(zip(starts, starts[1:]))]
    if weekday_hours:
        days = [FIRST_DAY + timedelta(days=n) for n in range(400)]
        periods = [[utc(datetime.combine(day, at)) for at in weekday_hours] for day in days if day.weekday() < 5]
        shifts = [(max(start, opens), min(end, closes), person) for start, end, person in shifts for opens, closes in periods]

    begins = utc(override)
    ends = begins + timedelta(hours=50)
    before = [(start, min(end, begins), person) for start, end, person in shifts]
    after = [(max(start, ends), end, person) for start, end, person in shifts]
    return [shift for shift in before + [(begins, ends, "dan")] + after if shift[0] < min(shift[1], END)]


for name in PEOPLE + ["dan"]:
    command("account", action="add", name=name, role="admin")
feed = command("calendar", command("token", action="create", of="ann")["token"], action="create")["url"]

expected = {}
for name, (zone, hand_over, hours, weekday_hours) in ROTATIONS.items():
    options = {"from": datetime.combine(FIRST_DAY, hand_over).isoformat(), "tz": zone, "every": f"{hours}h"}
    if weekday_hours:
        options["hours"] = "Mon-Fri {:%H:%M}-{:%H:%M}".format(*weekday_hours)
    command("rotation", action="set", name=name, people=PEOPLE, **options)
    override = datetime.combine(FIRST_DAY + timedelta(days=20), time(15))
    command("rotation", action="override", name=name, people=["dan"], hours="off", **{"from": override.isoformat(), "for": "50h"})
    expected[name] = expected_shifts(zone, hand_over, hours, weekday_hours, override)

calendar = icalendar.Calendar.from_ical(HTTP.get(httpx.URL(feed).path).content)
events = calendar.walk("VEVENT")
assert not any(component.errors for component in calendar.walk())
assert len({event["UID"] for event in events}) == len(events)

actual = {name: [] for name in ROTATIONS}
for event in events:
    person, name = event["SUMMARY"].split(" on call for ")
    assert event.start.utcoffset() == event.end.utcoffset() == timedelta(0)
    if event.start < END:
        actual[name].append((event.start, event.end, person))
for name, shifts in expected.items():
    assert len(shifts) > 250, name
    assert actual[name] == shifts, (name, sorted(set(actual[name]) ^ set(shifts))[:4])
