package altair

import "time"

// alarm is the clock of an event loop. It wakes the loop at the earliest deadline that isDue has seen, so the loop
// must check each of its deadlines again in every iteration.
type alarm struct {
	// now is the time at which the current iteration began.
	now   time.Time
	timer *time.Timer
	// next is the time at which the timer fires. The loop clears it when that happens.
	next time.Time
}

// isDue reports whether the deadline has been reached, which the zero time always has.
func (a *alarm) isDue(deadline time.Time) bool {
	if !a.now.Before(deadline) {
		return true
	}
	if a.next.IsZero() || deadline.Before(a.next) {
		a.next = deadline
		a.timer.Reset(deadline.Sub(a.now))
	}
	return false
}
