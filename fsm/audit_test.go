package fsm

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

// applyStatus applies a command that has a plain result, and returns its status.
func (r *harness) applyStatus(c command.Command) command.Status {
	res, err := command.DecodePlainResult(r.apply(c)[0])
	require.NoError(r.t, err)
	return res.Status
}

// applyToLetters applies a claim, a release or a discard, whose result has a state for each dead letter.
func (r *harness) applyToLetters(c command.Command) command.LettersResult {
	res, err := command.DecodeLettersResult(r.apply(c)[0])
	require.NoError(r.t, err)
	return res
}

func intentID(n int) (id [16]byte) {
	binary.BigEndian.PutUint64(id[8:], uint64(n))
	id[0] = 1
	return id
}

// applyIntent opens the audit intent number n, and returns its id. Replays, discards and jobs need one.
func (r *harness) applyIntent(n int) [16]byte {
	require.Equal(r.t, command.OK, r.applyStatus(command.AuditIntent{ID: intentID(n), Actor: "ops", Action: "dlq.replay", Targets: []string{"a"}}))
	return intentID(n)
}

// An operator's action is audited in two steps: an intent before it, and an outcome that closes the intent afterwards.
func TestOutcomeNeedsAnIntentAndTheFirstOneStays(t *testing.T) {
	r := newHarness(t)
	require.Equal(t, command.NoSuchIntent, r.applyStatus(command.AuditOutcome{ID: intentID(1), Result: AuditSuccess}))

	id := r.applyIntent(1)
	r.applyIntent(1) // the proposer did not know that it was committed
	require.Len(t, r.m.Audit(AuditQuery{}), 1)

	// An outcome needs a known result. Repeating it is harmless, but contradicting it is rejected.
	require.Equal(t, command.Malformed, r.applyStatus(command.AuditOutcome{ID: id, Result: "fine"}))
	require.Equal(t, command.OK, r.applyStatus(command.AuditOutcome{ID: id, Result: AuditSuccess, Detail: "1 delivered"}))
	require.Equal(t, command.OK, r.applyStatus(command.AuditOutcome{ID: id, Result: AuditSuccess}))
	require.Equal(t, command.AlreadyClosed, r.applyStatus(command.AuditOutcome{ID: id, Result: AuditUnknown}))

	rec, ok := r.m.AuditOf(id)
	require.True(t, ok)
	require.False(t, rec.Open)
	require.Equal(t, "1 delivered", rec.Detail)
	require.Equal(t, r.stamp, rec.ClosedAt)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
}

// A full audit trail drops its oldest records, except for open intents, which are actions that have begun and have no
// outcome yet.
func TestAuditIsBoundedAndNeverDropsAnOpenIntent(t *testing.T) {
	r := newHarness(t)
	first := r.applyIntent(1)
	require.False(t, r.m.AuditPruned())

	// The first intent stays open while closed records overfill the trail.
	var commands []command.Command
	for n := 2; n <= MaxAuditRecords+500; n++ {
		commands = append(commands, command.AuditIntent{ID: intentID(n), Actor: "ops"}, command.AuditOutcome{ID: intentID(n), Result: AuditSuccess})
		if len(commands) >= 1000 {
			r.apply(commands...)
			commands = nil
		}
	}
	r.apply(commands...)

	require.Len(t, r.m.mu.audit.records, MaxAuditRecords)
	rec, ok := r.m.AuditOf(first)
	require.True(t, ok)
	require.True(t, rec.Open)

	_, ok = r.m.AuditOf(intentID(2))
	require.False(t, ok, "the oldest closed records are dropped")
	require.True(t, r.m.AuditPruned())

	last := r.m.Audit(AuditQuery{Newest: true, Limit: 1})
	require.EqualValues(t, MaxAuditRecords+500, last[0].Seq)

	n, oldest := r.m.OpenIntents()
	require.Equal(t, 1, n)
	require.Equal(t, rec.At, oldest)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")

	// Paging and filtering still work after records were dropped.
	page := r.m.Audit(AuditQuery{After: rec.Seq, Limit: 3})
	require.Len(t, page, 3)
	require.Equal(t, page[0].Seq+2, page[2].Seq)

	require.Len(t, r.m.Audit(AuditQuery{OpenOnly: true}), 1)
	require.Len(t, r.m.Audit(AuditQuery{Action: "dlq.*"}), 1)
	require.Empty(t, r.m.Audit(AuditQuery{Action: "dlq"}))
}

// An open intent is the audit record of an action without an outcome yet. Only MaxOpenIntents may exist, and each
// closes by itself after intentTimeout.
func TestOpenIntentsAreBoundedAndExpire(t *testing.T) {
	r := newHarness(t)
	for n := range MaxOpenIntents {
		r.applyIntent(n)
	}
	require.Equal(t, command.TooMany, r.applyStatus(command.AuditIntent{ID: intentID(MaxOpenIntents)}))

	r.stamp += intentTimeout
	r.apply(command.Tick{})
	open, _ := r.m.OpenIntents()
	require.Zero(t, open, "an intent whose outcome never came closes as unknown")
	rec, _ := r.m.AuditOf(intentID(1))
	require.Equal(t, AuditUnknown, rec.Result)

	// There is space for another intent again.
	r.applyIntent(MaxOpenIntents)
}

// Reads of the audit trail return deep copies.
func TestAReaderCannotChangeTheTrail(t *testing.T) {
	r := newHarness(t)

	byID, _ := r.m.AuditOf(r.applyIntent(1))
	byID.Targets[0] = "x"
	r.m.Audit(AuditQuery{})[0].Targets[0] = "y"

	require.Equal(t, []string{"a"}, r.m.Audit(AuditQuery{})[0].Targets)
}
