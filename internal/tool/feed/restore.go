package feed

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"penstock/client"
	"penstock/client/apitype"
)

// A restore or a recovery can take the cluster back to before lines that it had acknowledged. Only a new run can send them again,
// so the feed reads its offset before every attempt, and stops if that has gone back. The read is linearizable, and is compared
// only with what the cluster has confirmed. So neither a lagging node, a change of leader nor an unknown outcome looks like a loss.
//
// A whole restore can still fit between the read and the request. The cluster then holds the offset back, because the request says
// where it begins, and the next read stops the feed.

// previous returns the offset at which the request that ends at end begins. The cluster can't work that out from the events,
// because the offset counts lines, which may be blank, skipped, part of an event or several events.
func (f *Feed) previous(end apitype.SourceOffset) *apitype.SourceOffset {
	// An input without a fingerprint may have been replaced by one with fewer lines.
	return &apitype.SourceOffset{Position: f.confirmed.Position, Record: min(f.confirmed.Record, end.Record)}
}

// wentBackError means that the cluster has lost lines that it had acknowledged.
type wentBackError struct {
	source   string
	from, to uint64 // positions in the input
}

func (e *wentBackError) Error() string {
	return fmt.Sprintf("the offset of source %q went back from byte %d to %d, as it does in a restore; "+
		"run the command again with the whole input, and it resends the lost lines", e.source, e.from, e.to)
}

// uncheckedError means that an attempt was not made, because the offset could not be read.
type uncheckedError struct{ cause error }

func (e *uncheckedError) Error() string {
	// The node's own text suggests a stale read, which can't help here.
	if p, ok := client.AsProblem(e.cause); ok && p.Kind() == apitype.KindNoLeader {
		return "check the source's offset: the cluster has no leader"
	}
	return "check the source's offset: " + e.cause.Error()
}

func (e *uncheckedError) Unwrap() error { return e.cause }

// commit retries a request that moves an offset, unless the cluster has lost the lines before it.
func (f *Feed) commit(ctx context.Context, send func() error) error {
	err := f.retry(ctx, func() error {
		// A restore can also fall between two attempts.
		if err := f.checkOffset(ctx); err != nil {
			return err
		}
		return send()
	})

	// The outcome of an earlier attempt no longer matters then, because the next run resumes at whatever is committed.
	if wentBack, ok := errors.AsType[*wentBackError](err); ok {
		return wentBack
	}
	return err
}

// checkOffset fails if the source's offset is below the one that the cluster has confirmed.
func (f *Feed) checkOffset(ctx context.Context) error {
	if f.cfg.Source == "" || f.confirmed.Position == 0 || f.cfg.DryRun {
		return nil
	}

	at, _, err := f.sender.Offset(ctx, f.cfg.Channel, f.cfg.Source, f.cfg.Partition)
	if err != nil {
		return &uncheckedError{err}
	}
	if at.Position < f.confirmed.Position {
		return &wentBackError{source: f.cfg.Source, from: f.confirmed.Position, to: at.Position}
	}
	return nil
}

// interruptedCheck reports whether a check has failed for an outage. The client calls a broken connection or a proxy's error
// retryable only for a write, but the check must not end a run that the write itself would have survived.
func interruptedCheck(err error) bool {
	if _, ok := errors.AsType[*uncheckedError](err); !ok {
		return false
	}
	p, responded := client.AsProblem(err)
	return !responded || p.Status >= http.StatusInternalServerError || p.Status == http.StatusRequestTimeout
}
