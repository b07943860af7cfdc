package command

import (
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// JobSteps reports the results of parts of a job's range, which may finish in any order. It is valid only from the owner of
// the job's target. A part can finish only once, so a retried proposal counts once.
type JobSteps struct {
	ID    [16]byte
	Epoch uint64
	Node  string

	Finished []SeqRange // ascending, and without overlaps
	JobResults
	Discarded uint64 // those of Skipped that were left out because they had been discarded

	Resolved      []uint64  // the delivered dead letters, ascending
	Filtered      []uint64  // the poison that its emitter does not select, ascending
	FailedLetters []Outcome // the latest failure of dead letters that stay open, each of the kind ReplayFailed

	// Stopped says that the job has ended, and that none of its attempts is running any more.
	Stopped bool
}

// SeqRange covers the sequence numbers from First up to, but not including, Next. It is never empty.
type SeqRange struct{ First, Next uint64 }

// Kind implements Command.
func (JobSteps) Kind() Kind { return KindJobSteps }

// Append appends | id [16] | epoch n | node s | finished ranges | results | discarded n | resolved seqs | filtered seqs |
// count n | { outcome } ... | stopped b |.
func (c JobSteps) Append(dst []byte) []byte {
	dst = wire.AppendUint(append(head(dst, KindJobSteps), c.ID[:]...), c.Epoch)
	dst = AppendSeqRanges(wire.AppendString(dst, c.Node), c.Finished)
	dst = wire.AppendUint(AppendJobResults(dst, c.JobResults), c.Discarded)
	dst = appendSeqs(appendSeqs(dst, c.Resolved), c.Filtered)

	dst = wire.AppendUint(dst, uint64(len(c.FailedLetters)))
	for i := range c.FailedLetters {
		dst = appendOutcome(dst, &c.FailedLetters[i])
	}
	return wire.AppendBool(dst, c.Stopped)
}

func decodeJobSteps(r *wire.Reader) Command {
	c := JobSteps{
		ID:         readJobID(r),
		Epoch:      r.Uint(),
		Node:       r.String(maxName),
		Finished:   ReadSeqRanges(r),
		JobResults: ReadJobResults(r),
		Discarded:  r.Uint(),
		Resolved:   readSeqs(r),
		Filtered:   readSeqs(r),
	}

	for range r.Count(smallestOutcome) {
		o := readOutcome(r)
		if o.Kind != delivery.ReplayFailed {
			r.Fail("outcome kind %d among the failed dead letters", o.Kind)
			break
		}
		c.FailedLetters = append(c.FailedLetters, o)
	}

	c.Stopped = r.Bool()
	return c
}

// AppendSeqRanges appends ascending ranges, in the encoding of commands and rows:
//
//	| count n | { first - the next of the range before n, next - first n } ... |
func AppendSeqRanges(dst []byte, ranges []SeqRange) []byte {
	dst = wire.AppendUint(dst, uint64(len(ranges)))

	var end uint64
	for _, x := range ranges {
		dst = wire.AppendUint(wire.AppendUint(dst, x.First-end), x.Next-x.First)
		end = x.Next
	}
	return dst
}

// ReadSeqRanges is the inverse of AppendSeqRanges.
func ReadSeqRanges(r *wire.Reader) (ranges []SeqRange) {
	var end uint64
	for range r.Count(2) {
		first := end + r.Uint()
		next := first + r.Uint()
		if first < end || next <= first {
			r.Fail("ranges of sequence numbers do not ascend")
			return nil
		}

		ranges = append(ranges, SeqRange{First: first, Next: next})
		end = next
	}
	return ranges
}
