package api

import (
	"sync"

	"penstock/internal/limit/fairshare"
	"penstock/node/sqs"
)

// unreadResponses counts the memory of large responses until their clients have read them. The size of a receive is known
// only after its lease, so a caller over its quota is rejected before the next one. It is safe for concurrent use.
type unreadResponses struct {
	mu       sync.Mutex
	all      int64
	byCaller map[string]int64
}

func (u *unreadResponses) add(caller string, bytes int64) {
	if bytes == 0 {
		return
	}

	u.mu.Lock()
	defer u.mu.Unlock()

	u.all += bytes
	u.byCaller[caller] += bytes
	if u.byCaller[caller] == 0 {
		delete(u.byCaller, caller)
	}
}

// admits reports whether the caller may have another response. A caller who holds no memory always may, because the others
// may have overshot the limit.
func (u *unreadResponses) admits(caller string, limit int64) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.byCaller[caller] == 0 || fairshare.Use{Limit: limit, Used: u.all, Own: u.byCaller[caller]}.Fits(1)
}

// hold counts memory until the end of the request.
func (c *sqsCall) hold(bytes int64) {
	c.responseBytes += bytes
	c.unread.add(c.actor.Name, bytes)
}

func (c *sqsCall) capacityForResponse() error {
	if limit := c.ingester.Config().InFlightBytes; !c.unread.admits(c.actor.Name, limit) {
		return sqs.Throttled.Errorf("the responses that %s has not read yet use its quota of limits.in_flight_bytes (%d)", c.actor.Name, limit)
	}
	return nil
}
