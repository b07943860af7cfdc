package api

import (
	"math"

	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/storage/retention"
)

// outageAnswer tells how long an outage of a destination this node's limits cover.
type outageAnswer struct {
	OnUnresolved string                 `json:"on_unresolved"` // with the default resolved
	Log          usageAnswer            `json:"log"`
	Backlogs     map[string]usageAnswer `json:"backlogs"` // by emitter
}

type usageAnswer struct {
	Bytes         uint64   `json:"bytes"`
	LimitBytes    uint64   `json:"limit_bytes"`
	CoversSeconds *float64 `json:"covers_seconds,omitempty"` // absent while no events arrive
}

func outageOf(f *retention.Forecast, c fsm.ChannelInfo) *outageAnswer {
	out := &outageAnswer{OnUnresolved: spec.OnUnresolvedRefuse, Log: usageOf(f.Log()), Backlogs: map[string]usageAnswer{}}
	if c.Spec.GivesUpBacklog() {
		out.OnUnresolved = spec.OnUnresolvedDeadLetter
	}
	for name, u := range f.Backlogs(c) {
		out.Backlogs[name] = usageOf(u)
	}
	return out
}

func usageOf(u retention.Usage) usageAnswer {
	out := usageAnswer{Bytes: u.Bytes, LimitBytes: u.Limit}
	if seconds, ok := u.SecondsLeft(); ok {
		out.CoversSeconds = new(math.Floor(seconds))
	}
	return out
}
