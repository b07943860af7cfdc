// Package target sends batches to one destination, and protects that destination. It has the only call of
// Sink.Deliver. First attempts, retries, replays and jobs all take the same three steps:
//
//	permit, again := t.Admit(now, request)   // the throttle: breaker, slots and pace; never blocks
//	sent := permit.Send(ctx, batch)          // lease check, chaos points, the sink, metrics
//	permit.End(now, sent)                    // frees the slot, and tells the throttle the response
//
// The senders differ only by their [Kind]. kind.go has the table.
//
// The steps are separate, because a sender may have to commit something while it holds the slot: the announcement
// of an at-most-once attempt, or the claim of a replay.
//
// The order of events, the budget of retries and the outcomes belong to the senders. A Target has no goroutine
// and no timer.
package target
