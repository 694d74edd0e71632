package cron

import (
	"fmt"
	"time"
)

const (
	oneDay = 24 * time.Hour
	// A 29 February has the same weekday again after at most 40 years.
	yearsMax = 41
)

// Next returns the first time of the expression that is later than after.
//
// As in Debian's cron, a fixed time runs at the end of a gap, and only once in a repeated hour. An
// expression whose minute or hour begins with * follows real time.
func Next(text, zoneName string, after time.Time) (time.Time, error) {
	e, err := parse(text)
	if err != nil {
		return time.Time{}, fmt.Errorf("the cron expression %q %w", text, err)
	}
	zone, err := time.LoadLocation(zoneName)
	if err != nil || zoneName == "Local" {
		const advice = "use a name such as Europe/Berlin, and import time/tzdata if the system has no time zones"
		return time.Time{}, fmt.Errorf("the time zone %q is unknown; %s", zoneName, advice)
	}
	for from := after.Truncate(time.Minute); from.Year() <= after.Year()+yearsMax; from = from.Add(oneDay) {
		date := local(from, zone)
		if e.hasDate(date.Add(-oneDay)) || e.hasDate(date) || e.hasDate(date.Add(oneDay)) || e.hasDate(date.Add(2*oneDay)) {
			if next, ok := e.searchDay(from, zone); ok {
				return next, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf("the cron expression %q has no next run", text)
}

// searchDay looks at each minute of the 24 hours after from.
func (e *expression) searchDay(from time.Time, zone *time.Location) (time.Time, bool) {
	// It begins early, so that it knows which local times have passed.
	t := from.Add(-3 * time.Hour)
	isFixed, passed := !e.isOpen[minute] && !e.isOpen[hour], local(t, zone)
	for ; t.Sub(from) <= oneDay; t = t.Add(time.Minute) {
		now := local(t, zone)
		if !isFixed {
			passed = now.Add(-time.Minute)
		}
		for passed.Before(now) {
			passed = passed.Add(time.Minute)
			if t.After(from) && e.matches(passed) {
				return t, true
			}
		}
	}
	return time.Time{}, false
}

func (e *expression) matches(t time.Time) bool {
	return e.has(minute, t.Minute(), t) && e.has(hour, t.Hour(), t) && e.hasDate(t)
}

// local returns what a clock in the zone shows, as a time in UTC.
func local(t time.Time, zone *time.Location) time.Time {
	_, offset := t.In(zone).Zone()
	return t.UTC().Add(time.Duration(offset) * time.Second)
}
