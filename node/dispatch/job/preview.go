package job

import (
	"cmp"
	"context"

	"penstock/fsm"
)

// Preview is the result of a dry run.
type Preview struct {
	Selected, Batches, Skipped, Gone uint64
	TooEarly                         uint64 // still pending or not yet due
	Rejected                         uint64 // those of Skipped that the job would count as failed
	Rejection                        string // the reason of the first one
	Oldest                           int64  // stamp of the first selected event; 0 without one
	Complete                         bool   // the counts cover the whole range
}

// Preview reads a planned job's events as its owner would, and sends nothing. It stops early when ctx ends or it has
// found limit batches.
func (s *Service) Preview(ctx context.Context, j *fsm.Job, limit uint64) (p Preview, err error) {
	err = s.read(ctx, j, func(st *step) bool {
		if n := len(st.batch.Deliveries); n > 0 {
			p.Selected += uint64(n)
			p.Batches++
			p.Oldest = cmp.Or(p.Oldest, st.accepted)
		}
		if st.rejected.Failed > 0 {
			p.Rejected += st.rejected.Failed
			p.Rejection = cmp.Or(p.Rejection, st.rejected.Failures[0].Reason)
		}

		p.Skipped += st.results.Skipped + st.rejected.Failed
		p.TooEarly += st.results.TooEarly
		p.Gone += st.results.Gone
		p.Complete = st.next > j.Last
		return p.Batches < limit
	})
	if ctx.Err() != nil {
		return p, nil
	}
	return p, err
}
