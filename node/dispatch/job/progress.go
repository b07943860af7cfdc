package job

import (
	"context"
	"fmt"
	"slices"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
)

// A job commits its progress after commitInterval, or earlier if the command lists commitItems letters and keys.
const (
	commitInterval = 200 * time.Millisecond
	commitItems    = 8192
)

// progress collects the results of consecutive steps and commits them.
type progress struct {
	deps Deps
	cmd  command.JobProgress
	stop func() // called when the job has ended
}

func newProgress(deps Deps, j *fsm.Job, epoch uint64, stop func()) *progress {
	return &progress{
		deps: deps,
		stop: stop,
		cmd: command.JobProgress{
			ID:    j.ID,
			Epoch: epoch,
			Node:  deps.NodeID,
			From:  j.Next,
			Next:  j.Next,
		},
	}
}

// follow commits the window's steps in order, up to its end or to the first interrupted step. mayAct reports whether the job is
// running, under the settings with which its steps were read. stopped is closed when the run is over.
func (p *progress) follow(ctx context.Context, window <-chan *step, mayAct func() bool, stopped <-chan struct{}) error {
	tick := time.NewTicker(commitInterval)
	defer tick.Stop()

	var (
		head *step
		next = window        // nil while there is a head
		done <-chan struct{} // the head's, or nil
	)
	for {
		select {
		case head = <-next:
			if head == nil {
				return p.commit(ctx)
			}
			next, done = nil, head.done
			continue
		case <-done:
			if !head.made {
				return p.commit(ctx)
			}

			// Closing poison as filtered is final, but has no attempt at which a pause or a corrected filter would be noticed.
			if len(head.filtered) > 0 && !mayAct() {
				if err := p.commit(ctx); err != nil {
					return err
				}

				if !p.awaitResumption(tick.C, mayAct, stopped) {
					if !p.hasEnded() {
						return nil // The next run judges these letters again.
					}

					// No run follows, so leave them open, but go on to record what the later steps have already delivered.
					head.results.Skipped -= uint64(len(head.filtered))
					head.filtered = nil
				}
			}

			next, done = window, nil
			p.cmd.Add(head.results)
			p.cmd.Add(head.rejected)
			p.cmd.Filtered = append(p.cmd.Filtered, head.filtered...)
			p.cmd.Next = head.next
			p.cmd.Resolved = append(p.cmd.Resolved, head.resolved...)
			p.cmd.Rejected = append(p.cmd.Rejected, head.rejectedLetters...)
			if len(p.cmd.Resolved)+len(p.cmd.Filtered)+len(p.cmd.Rejected)+len(p.cmd.Blocked) < commitItems {
				continue
			}
		case <-tick.C:
			p.stopIfEnded()
		}

		if err := p.commit(ctx); err != nil {
			return err
		}
	}
}

// awaitResumption waits until the job may act again, and returns false if its run is stopped first.
func (p *progress) awaitResumption(ticks <-chan time.Time, mayAct func() bool, stopped <-chan struct{}) bool {
	for !mayAct() {
		select {
		case <-ticks:
			p.stopIfEnded()
		case <-stopped:
			return false
		}
	}
	return true
}

func (p *progress) stopIfEnded() {
	if p.hasEnded() {
		p.stop()
	}
}

func (p *progress) hasEnded() bool {
	j, ok := p.deps.Machine.Job(p.cmd.ID)
	return !ok || j.State.Final()
}

// commit proposes the same command until it has a result or ctx ends.
func (p *progress) commit(ctx context.Context) error {
	if p.cmd.Next == p.cmd.From {
		return nil
	}

	// The dead letters and the poison of one batch can interleave, so the lists may be out of order.
	slices.Sort(p.cmd.Resolved)
	slices.Sort(p.cmd.Rejected)
	res, err := p.propose(ctx)
	for err != nil && loop.Sleep(ctx, pollInterval) {
		res, err = p.propose(ctx)
	}
	if err != nil {
		return fmt.Errorf("commit progress: %w", err)
	}
	if res.Status != command.OK {
		return fmt.Errorf("commit progress: %s: %s", res.Status, res.Message)
	}

	p.cmd.From = p.cmd.Next
	p.cmd.JobResults = command.JobResults{}
	p.cmd.Resolved = nil
	p.cmd.Filtered = nil
	p.cmd.Rejected = nil
	return nil
}

func (p *progress) propose(ctx context.Context) (command.PlainResult, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return command.Commit[command.PlainResult](ctx, p.deps.Cluster, p.cmd)
}
