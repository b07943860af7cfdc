package job

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"penstock/emit/replay"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// report collects the results of a job's finished steps, and commits them.
type report struct {
	deps Deps
	command.JobSteps
}

func newReport(deps Deps, job [16]byte, epoch uint64) *report {
	return &report{deps: deps, JobSteps: command.JobSteps{ID: job, Epoch: epoch, Node: deps.NodeID}}
}

// finish notes that the results cover the sequence numbers from first up to, but not including, next.
func (r *report) finish(first, next uint64) {
	r.Finished = append(r.Finished, command.SeqRange{First: first, Next: next})
}

// commit proposes the same command until it has a result or ctx ends, and then empties the report.
func (r *report) commit(ctx context.Context) error {
	if len(r.Finished)+len(r.FailedLetters) == 0 && !r.Stopped {
		return nil
	}

	c := r.command()
	res, err := r.propose(ctx, c)
	for err != nil && loop.Sleep(ctx, pollInterval) {
		res, err = r.propose(ctx, c)
	}
	if err != nil {
		return fmt.Errorf("commit progress: %w", err)
	}
	if res.Status != command.OK {
		return fmt.Errorf("commit progress: %s: %s", res.Status, res.Message)
	}

	r.JobSteps = command.JobSteps{ID: r.ID, Epoch: r.Epoch, Node: r.Node}
	return nil
}

func (r *report) propose(ctx context.Context, c command.Command) (command.PlainResult, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return command.Commit[command.PlainResult](ctx, r.deps.Cluster, c)
}

// command returns the report in the form that the cluster's feature level allows.
func (r *report) command() command.Command {
	r.Finished = joinRanges(r.Finished)
	slices.Sort(r.Resolved)
	slices.Sort(r.Filtered)
	if r.deps.Machine.Allows(command.KindJobSteps) {
		for i := replay.MaxReasons; i < len(r.FailedLetters); i++ {
			r.FailedLetters[i].Reason = ""
		}
		return r.JobSteps
	}

	// Below that level, only steps that adjoin the cursor are reported, so they form one range.
	c := command.JobProgress{
		ID:         r.ID,
		Epoch:      r.Epoch,
		Node:       r.Node,
		From:       r.Finished[0].First,
		Next:       r.Finished[0].Next,
		JobResults: r.JobResults,
		Resolved:   r.Resolved,
		Filtered:   r.Filtered,
	}
	for _, o := range r.FailedLetters {
		for seq := o.First; seq <= o.Last && delivery.RejectedForGood(o.Class, o.Cause); seq++ {
			c.Rejected = append(c.Rejected, seq)
		}
	}
	slices.Sort(c.Rejected)
	return c
}

// joinRanges sorts ranges that don't overlap, and joins the adjacent ones.
func joinRanges(ranges []command.SeqRange) (joined []command.SeqRange) {
	slices.SortFunc(ranges, func(a, b command.SeqRange) int { return cmp.Compare(a.First, b.First) })

	for _, r := range ranges {
		if last := len(joined) - 1; last >= 0 && joined[last].Next == r.First {
			joined[last].Next = r.Next
		} else {
			joined = append(joined, r)
		}
	}
	return joined
}
