package job

import (
	"penstock/emit"
	"penstock/fsm/command"
)

// step is a part of a job's range that finishes as a whole. It has one batch, or only events that are not sent.
type step struct {
	first, next uint64 // its sequence numbers, without next
	batch       emit.Batch
	bytes       uint64
	weight      int64   // its share of the window
	parked      bool    // the batch is still pending, so the emitter sends it (parked.go)
	along       uint64  // the events that are in the batch only because it is sent whole
	accepted    int64   // stamp of the batch's first event
	readInvalid bool    // an event that was accepted as invalid was read for it
	ownIDs      []ownID // ascending; only if the job gives the events new ones

	results   command.JobResults
	discarded uint64             // those of results.Skipped that were left out because they had been discarded
	rejected  command.JobResults // the events that fail without an attempt
	made      bool               // the results are complete
	delivered []uint64

	previous *step // the one that was read before it, until it is reported
	sender   *step // the earlier one whose batch has this step's only dead letter, or nil
	reported bool

	// These are set only if the job closes the dead letters that it delivers.
	filtered      []uint64          // the poison to close as filtered
	failedLetters []command.Outcome // of the dead letters that the job has given up
	retrying      []command.Outcome // of the last attempt, for the dead letters that get another
}
