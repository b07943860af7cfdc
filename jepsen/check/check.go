// Package check evaluates the evidence of one run: client histories, destination logs, the nodes' final
// state, their logs and their dead-letter files.
//
// It reads only its Input, so a stored run can be checked again. An undecidable check is UNKNOWN, never PASS.
// A run with too little activity is INVALID. The checks are independent of each other.
package check

import (
	"cmp"
	"fmt"
	"slices"

	"penstock/jepsen/client"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// Status is the outcome of one check or of a whole run.
type Status string

// The outcomes.
const (
	Pass    Status = "PASS"
	Fail    Status = "FAIL"
	Unknown Status = "UNKNOWN"  // could not be decided, e.g. a time-out
	Invalid Status = "INVALID"  // runs only: too little happened
	LeftOut Status = "LEFT OUT" // checks only: the evidence is not available
)

// maxViolations limits the violations stored per check. Total counts all.
const maxViolations = 25

// Result is the outcome of one check.
type Result struct {
	Name       string           `json:"name"`
	Status     Status           `json:"status"`
	Violations []string         `json:"violations,omitempty"`
	Total      int              `json:"total_violations,omitempty"`
	Why        string           `json:"why,omitempty"` // the reason for UNKNOWN or LEFT OUT
	Numbers    map[string]int64 `json:"numbers,omitempty"`
}

func newResult(name string) *Result {
	return &Result{Name: name, Status: Pass, Numbers: map[string]int64{}}
}

func (r *Result) fail(format string, args ...any) {
	r.Status = Fail
	r.Total++
	if len(r.Violations) < maxViolations {
		r.Violations = append(r.Violations, fmt.Sprintf(format, args...))
	}
}

func (r *Result) leaveOut(why string) *Result {
	r.Status, r.Why = LeftOut, why
	return r
}

// compared prevents a check that examined nothing from passing. It becomes UNKNOWN, or LEFT OUT if excused.
func (r *Result) compared(n int, excused bool, reason string) *Result {
	switch {
	case n > 0 || r.Status != Pass:
	case excused:
		r.leaveOut(reason)
	default:
		r.unknown(nothingCompared)
	}
	return r
}

const nothingCompared = "nothing was there to be compared"

// outOfReach explains why the checks that read disks are left out on a user's own cluster.
const outOfReach = "the nodes' disks are out of reach"

func (r *Result) unknown(format string, args ...any) {
	if r.Status == Pass {
		r.Status, r.Why = Unknown, fmt.Sprintf(format, args...)
	}
}

// Expect is the minimum activity for a run to be valid.
type Expect struct {
	MinAcks      int      `json:"min_acks"`   // acknowledged events
	MinFaults    int      `json:"min_faults"` // confirmed activations
	Kinds        []string `json:"kinds"`      // each must have been confirmed at least once
	Scenarios    int      `json:"scenarios"`  // planned activations
	Channels     []string `json:"channels"`   // those with writers
	MinFinalRead int      `json:"min_final"`  // nodes that must have been read whole at the end

	Reachable bool `json:"own_cluster"` // an existing cluster, whose disks cannot be inspected
	Bucket    bool `json:"bucket"`      // two nodes with their log in a bucket

	WindowNanos  int64 `json:"dedup_window"`  // of the timed channel, or 0 if there is none
	TTLNanos     int64 `json:"retry_ttl"`     // of that channel
	BackoffNanos int64 `json:"retry_backoff"` // of that channel, always the same

	// FeedNanos is how long a follower that is behind may get no entries, or 0 if there is no limit.
	FeedNanos int64 `json:"feed,omitempty"`

	Trimmed bool  `json:"trimmed"`       // resolved events may be deleted, so earlier reads count too
	Expired int64 `json:"expired"`       // events first sent before this Op.T may have outlived retention.keep
	Quiet   bool  `json:"deliveries_in"` // all deliveries were resolved at the end

	// Swarm means that the run has a random subset of features and faults, so a check may have nothing to compare.
	Swarm bool `json:"swarm,omitempty"`
}

// FileOut is one file of a file emitter on one node.
type FileOut struct {
	Node    string   `json:"node"`
	Emitter string   `json:"emitter"`
	Name    string   `json:"name"`
	Sum     string   `json:"sum"`
	Events  []string `json:"events"`         // source + " " + id
	Sums    []string `json:"sums,omitempty"` // of the data of each
}

// DeadRecord is one line of a node's dead-letter volume.
type DeadRecord struct {
	Node    string `json:"node"`
	File    string `json:"file"`
	ID      string `json:"id"`
	Event   string `json:"event"` // source + " " + id
	Emitter string `json:"emitter"`
	Sum     string `json:"sum,omitempty"`  // of its data
	Torn    bool   `json:"torn,omitempty"` // a last line without its end
}

// Final is the evidence collected after all faults were healed.
type Final struct {
	ListedAt    int64                               `json:"listed_at"` // when the ledgers and dead letters were read, in Unix nanoseconds
	Ledgers     map[string]map[string]client.Ledger `json:"ledgers"`   // node -> channel
	DeadLetters map[string][]client.DeadLetter      `json:"dead_letters"`
	Truncated   map[string]bool                     `json:"truncated,omitempty"` // channels with more dead letters than are listed
	Files       []FileOut                           `json:"files"`
	DeadRecords []DeadRecord                        `json:"dead_records"`
	Audited     []string                            `json:"audited,omitempty"` // the reasons in the audit trail; nil if it was not read
	Liveness    []Liveness                          `json:"liveness"`
	Alarms      []string                            `json:"alarms,omitempty"` // panics and data races in the nodes' logs

	// Exhausted has the parked batches that an operator had to resend after the last fault, because their retries had ended.
	Exhausted []client.DeadLetter `json:"exhausted,omitempty"`
}

// Liveness is one condition that had to be met in time after the faults were healed.
type Liveness struct {
	Name  string `json:"name"`
	Took  int64  `json:"took"` // ns
	Bound int64  `json:"bound"`
	OK    bool   `json:"ok"`
	Note  string `json:"note,omitempty"`
}

// Input is the evidence of one run.
type Input struct {
	Expect       Expect
	Began        int64 // the start of the run in Unix nanoseconds; needed only with Actions, Selections, Prompt or TimedAttempts
	Emitters     []EmitterInfo
	Actions      []history.Action
	Ops          []history.Op
	Faults       []history.Fault
	Observations []history.Observation
	Attempts     []destination.Attempt
	Final        Final
	Logs         map[string]*oracle.Log // by node; nil when they could not be read
	Holes        []string               // missing or truncated evidence

	// TimedAttempts are those of the timed channel. Only the check of retry budgets reads them.
	TimedAttempts []destination.Attempt
	// ReminderAttempts are those of the reminders. Only their own check reads them, because a replay copies an event.
	ReminderAttempts []destination.Attempt
	// DiscardCounts were read during the run, for the emitters whose events expire.
	DiscardCounts []DiscardCount
	// Recoveries have channels of their own, which no other check follows.
	Recoveries []Recovery
	// Changes have such a channel too. They are nil if the run had none.
	Changes *Changes
	// Rollbacks have such channels too, and come after all other evidence was gathered.
	Rollbacks []Rollback
}

// Summary is the overall status of one run, with the result of each check.
type Summary struct {
	Status Status   `json:"status"`
	Why    []string `json:"why,omitempty"`
	Checks []Result `json:"checks"`
}

// Vacuous reports whether too little activity is the only reason that the run is INVALID.
func (v Summary) Vacuous() bool {
	return v.Status == Invalid && !slices.ContainsFunc(v.Checks, func(r Result) bool {
		return r.Name != vacuityName && r.Status != Pass && r.Status != LeftOut
	})
}

// Judge runs every check. A violation fails the run even if other evidence is missing.
func Judge(in Input) Summary {
	known := gather(in.Ops)
	known.tries = triesOf(in)
	known.holes = len(in.Holes) > 0
	known.setHorizon(max(horizonOf(in), known.firstIndexSince(in.Expect.Expired)))

	fencing := checkFencing
	if in.Expect.Bucket {
		fencing = checkOneActiveNode
	}

	checks := []func(Input, *facts) *Result{
		checkEvidence, checkSet, checkPositions, checkDivergence, checkWriterOrder, checkOffsets, checkLinearizable,
		checkDeliveries, checkKeyOrder, checkIDs, fencing, checkLedger, checkDeadLetters, checkFiles, checkLogs, checkStateHashes,
		checkLeaders, checkClusterTime, checkWindows, checkBudgets, checkReactions, checkLiveness,
		checkSelection, checkAtMostOnce, checkJobs, checkPauses, checkAudit, checkIsolation, checkWaits, checkBounds, checkQueues,
		checkTransforms, checkDelays, checkExpiry, checkRejections, checkExhausted, checkPurges, checkReminders, checkFollowers,
		checkRecoveries, checkChanges, checkDiscards, checkRollbacks,
	}
	if !in.Expect.Swarm {
		checks = append(checks, checkVacuity)
	}

	v := Summary{Status: Pass}
	for _, c := range checks {
		r := c(in, known)
		if in.Expect.Swarm && r.Why == nothingCompared {
			r.leaveOut(nothingCompared)
		}

		v.Checks = append(v.Checks, *r)
		if r.Status != Pass && r.Status != LeftOut {
			why := r.Why
			if len(r.Violations) > 0 {
				why = r.Violations[0]
			}
			v.Why = append(v.Why, fmt.Sprintf("%s %s: %s", r.Name, r.Status, why))
		}
		v.Status = worse(v.Status, r)
	}
	return v
}

// checkEvidence verifies that the records are complete. An incomplete history can fail but cannot pass.
func checkEvidence(in Input, _ *facts) *Result {
	r := newResult("evidence")
	r.Numbers["operations"] = int64(len(in.Ops))
	for _, h := range in.Holes {
		r.Numbers["holes"]++
		r.unknown("%s", h)
	}
	return r
}

// worse combines a run's status with a check's result. From worst to best, the order is FAIL, INVALID, UNKNOWN, PASS. A failure
// of the vacuity check counts as INVALID.
func worse(v Status, r *Result) Status {
	s := r.Status
	if r.Name == vacuityName && s == Fail {
		s = Invalid
	}

	rank := []Status{LeftOut, Pass, Unknown, Invalid, Fail}
	return slices.MaxFunc([]Status{v, s}, func(a, b Status) int { return cmp.Compare(slices.Index(rank, a), slices.Index(rank, b)) })
}
