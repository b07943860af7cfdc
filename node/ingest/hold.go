package ingest

import "penstock/fsm"

// ErrHeld rejects new events while the cluster is held. The state machine has the last word, but each entrance checks the hold
// first, because it would otherwise judge the request by channels and specs that the operator has yet to bring up to date.
var ErrHeld = reject(Held, "%s; keep the events and retry", fsm.HeldText)
