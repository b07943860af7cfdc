package target

// Kind says why an attempt is made.
type Kind uint8

// The kinds of attempt. The first four send pending deliveries.
const (
	First     Kind = iota
	Only           // the first attempt on an at-most-once channel
	Retry          // after a failure
	Urgent         // an operator's retry of a batch that blocks its key
	Scheduled      // a replay of dead letters by the schedule
	Manual         // a replay of dead letters by id
	Job            // a batch of a replay job
)

// rules are the differences between the kinds. Everything else is the same for all.
type rules struct {
	// forced attempts pass at once and take no slot, because an operator waits for them. The throttle still learns
	// from their responses.
	forced bool
	// resend attempts send events again. Their failures never stop new events, and they cannot take all slots.
	resend bool
	// replay attempts have their own chaos points and labels in metrics. Unless they are forced, they leave every
	// other turn of a rate to pending deliveries, and a rate limit on one of them delays them all.
	replay bool
	// final attempts are never retried, so one that is cut off counts as failed.
	final bool
}

var kinds = [...]rules{
	First:     {},
	Only:      {final: true},
	Retry:     {resend: true},
	Urgent:    {resend: true, forced: true},
	Scheduled: {replay: true, resend: true},
	Manual:    {replay: true, resend: true, forced: true},
	Job:       {replay: true, resend: true},
}

// Request describes an attempt to the throttle.
type Request struct {
	// Key is the order key that all events of the batch share, or 0.
	Key  uint64
	Kind Kind
	// Limited means that the batch's previous attempt was rate-limited.
	Limited bool
}

// setsPace reports whether a rate limit on this attempt says something new about the destination as a whole.
func (q Request) setsPace() bool {
	return !q.Limited && !kinds[q.Kind].forced && !kinds[q.Kind].replay
}
