package check

import (
	"strings"

	"penstock/jepsen/history"
)

// reminder is what happened to one delayed event. Times are those of the history.
type reminder struct {
	due    int64
	poison bool

	schedule, cancel, sendNow, replay request

	// missedAt is when its producer was told that it is not pending, although nothing can have cancelled it. 0 means never.
	missedAt int64

	attempts []int64 // when each began
}

// request summarizes the tries of one kind of operation.
type request struct {
	possible    bool // one of them may have taken effect
	confirmed   bool
	confirmedAt int64
}

// checkReminders verifies what producers and operators are promised about delayed events. No event is early unless it was sent on
// request, a cancelled one does not arrive, a replayed one arrives at its time, and all others arrive too.
//
// A restore needs no exception, because the workload makes no request between the backup and the restore.
func checkReminders(in Input, f *facts) *Result {
	r := newResult("reminders")
	reminders := remindersOf(in, f)

	for _, id := range sortedKeys(reminders) {
		m := reminders[id]
		early, onTime := m.countAttempts()
		arrived := early+onTime > 0

		if early > 0 && !m.sendNow.possible {
			r.fail("%s was sent at %v, although it was not due before %v", id, round(m.attempts[0]), round(m.due))
		}

		if m.missedAt != 0 && m.missedAt+clockError(m.missedAt) < m.due {
			r.fail("%s was reported as not pending at %v, although it was not due before %v", id, round(m.missedAt), round(m.due))
		}

		if m.cancel.confirmed && !m.replay.possible {
			r.Numbers["cancelled"]++
			if arrived {
				r.fail("%s was cancelled at %v, and sent at %v", id, round(m.cancel.confirmedAt), round(m.attempts[0]))
			}
		}

		if m.sendNow.confirmed {
			r.Numbers["sent on request"]++
			if !arrived || m.attempts[0] > m.sendNow.confirmedAt {
				r.fail("%s was reported as sent at %v, but had not arrived", id, round(m.sendNow.confirmedAt))
			}
		}

		if m.replay.confirmed {
			r.Numbers["replayed"]++
			if onTime == 0 {
				r.fail("%s was replayed at %v, but did not arrive when it was due", id, round(m.replay.confirmedAt))
			}
		}

		if m.poison && !m.replay.possible && arrived {
			r.fail("%s is poison, but was sent at %v without a replay", id, round(m.attempts[0]))
		}

		owed := m.schedule.confirmed && !m.poison && !m.cancel.possible
		if owed && !arrived {
			r.fail("%s was acknowledged at %v, but never arrived", id, round(m.schedule.confirmedAt))
		}
	}
	return r.compared(len(reminders), true, "the workload has no reminders")
}

// countAttempts divides the attempts into those that certainly began before the due time, and the others.
func (m *reminder) countAttempts() (early, onTime int) {
	for _, at := range m.attempts {
		if at+clockError(at) < m.due {
			early++
		} else {
			onTime++
		}
	}
	return early, onTime
}

// remindersOf returns the reminders by their ids. Each has a client with the same name.
func remindersOf(in Input, f *facts) map[string]*reminder {
	reminders := map[string]*reminder{}
	for i := range in.Ops {
		op := &in.Ops[i]
		if op.Type != history.Invoke {
			continue
		}
		if op.F == history.Schedule && reminders[op.Client] == nil {
			reminders[op.Client] = &reminder{due: op.Due, poison: op.Traits[0].Invalid}
		}
		m := reminders[op.Client]
		if m == nil {
			continue
		}

		response := f.pairs[opKey{op.Client, op.Seq}].complete
		switch op.F {
		case history.Schedule:
			m.schedule.add(response)
		case history.Cancel:
			if response != nil && response.Problem == history.NotPending && !m.cancel.possible {
				m.missedAt = response.T
			}
			m.cancel.add(response)
		case history.SendNow:
			m.sendNow.add(response)
		case history.ReplayDelayed, history.ReplayPoison:
			m.replay.add(response)
		}
	}

	for _, a := range in.ReminderAttempts {
		for _, event := range a.KeptEvents() {
			_, id, _ := strings.Cut(event, " ")
			if m := reminders[id]; m != nil {
				m.attempts = append(m.attempts, in.since(a.At))
			}
		}
	}
	return reminders
}

// add counts one try. Its response is nil if the run ended first.
func (q *request) add(response *history.Op) {
	if response == nil || response.Type != history.Fail {
		q.possible = true
	}
	if response != nil && response.Type == history.OK {
		q.confirmed = true
		q.confirmedAt = response.T
	}
}
