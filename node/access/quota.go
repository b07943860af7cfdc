package access

import (
	"fmt"
	"sync"
	"time"

	"penstock/internal/spec"
)

const (
	// maxMetered bounds the callers whose usage a node remembers. The least recently active one is forgotten.
	maxMetered = 16384
	// quotaBurst is how much unused quota a caller can save up.
	quotaBurst = time.Second
)

// Quota limits one caller's traffic to one node, per second. A rate of 0 means no limit.
type Quota struct {
	Events int64     `yaml:"events,omitempty"`
	Bytes  spec.Size `yaml:"bytes,omitempty"`
}

func (q Quota) lowest(other Quota) Quota {
	return Quota{Events: lowerRate(q.Events, other.Events), Bytes: lowerRate(q.Bytes, other.Bytes)}
}

func lowerRate[T ~int64](a, b T) T {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// OverQuota describes a request that was rejected because of a quota.
type OverQuota struct {
	Reason     string
	RetryAfter time.Duration
}

// Error returns the reason.
func (o *OverQuota) Error() string { return o.Reason }

type usageKey struct {
	via   credential
	id    string
	quota Quota // a changed quota starts without debt
}

// usage holds, for each rate, the time at which the caller's past requests are paid off.
//
// A request passes if the caller has no debt, and may then create any amount of debt. An ordinary token bucket
// would never admit a batch that is larger than the bucket, so a client would retry that batch forever.
type usage struct {
	mu            sync.Mutex
	events, bytes time.Time
}

// Charge counts events and bytes against the actor's quota on this node, and returns nil. If the actor is over
// its quota already, Charge counts nothing and returns the reason. With zero amounts it only checks.
func (g *Authorizer) Charge(a Actor, events, bytes int64) *OverQuota {
	if a.rights == nil || a.rights.quota == (Quota{}) {
		return nil
	}

	quota := a.rights.quota
	u := g.usageOf(a)
	u.mu.Lock()
	defer u.mu.Unlock()

	now := time.Now()
	switch {
	case u.bytes.After(now) && u.bytes.After(u.events):
		return overQuota(a, quota.Bytes.String(), u.bytes.Sub(now))
	case u.events.After(now):
		return overQuota(a, fmt.Sprintf("%d events", quota.Events), u.events.Sub(now))
	}

	u.add(now, quota, events, bytes)
	return nil
}

// Owe counts traffic that cannot be rejected any more.
func (g *Authorizer) Owe(a Actor, events, bytes int64) {
	if a.rights == nil || a.rights.quota == (Quota{}) {
		return
	}

	u := g.usageOf(a)
	u.mu.Lock()
	defer u.mu.Unlock()
	u.add(time.Now(), a.rights.quota, events, bytes)
}

// ChargeOnCredit is Charge for events that are rejected only once the debt in events exceeds the credit.
func (g *Authorizer) ChargeOnCredit(a Actor, events int64, credit time.Duration) *OverQuota {
	if a.rights == nil || a.rights.quota.Events == 0 {
		return nil
	}

	rate := a.rights.quota.Events
	u := g.usageOf(a)
	u.mu.Lock()
	defer u.mu.Unlock()

	if debt := time.Until(u.events); debt > credit {
		return overQuota(a, fmt.Sprintf("%d events", rate), debt-credit)
	}
	u.events = paidOff(u.events, time.Now(), events, rate)
	return nil
}

func (u *usage) add(now time.Time, quota Quota, events, bytes int64) {
	u.events = paidOff(u.events, now, events, quota.Events)
	u.bytes = paidOff(u.bytes, now, bytes, int64(quota.Bytes))
}

func (g *Authorizer) usageOf(a Actor) *usage {
	key := usageKey{a.via, a.id, a.rights.quota}
	if a.via == staticToken {
		key.id = a.Name // the old and the new token of a rotation share one quota
	}

	if u, ok := g.usage.Get(key); ok {
		return u
	}
	fresh := &usage{}
	if u, ok, _ := g.usage.PeekOrAdd(key, fresh); ok {
		return u
	}
	return fresh
}

// paidOff moves the end of a debt by the time that the amount takes at the rate.
func paidOff(end, now time.Time, amount, rate int64) time.Time {
	if rate == 0 {
		return end
	}

	if earliest := now.Add(-quotaBurst); end.Before(earliest) {
		end = earliest
	}
	return end.Add(time.Duration(amount) * time.Second / time.Duration(rate))
}

func overQuota(a Actor, rate string, wait time.Duration) *OverQuota {
	return &OverQuota{
		Reason:     fmt.Sprintf("%s is over its quota of %s per second on this node", a.describe(), rate),
		RetryAfter: wait,
	}
}
