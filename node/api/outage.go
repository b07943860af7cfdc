package api

import (
	"math"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/storage/retention"
)

func outageOf(f *retention.Forecast, c fsm.ChannelInfo) *apitype.Outage {
	out := &apitype.Outage{OnUnresolved: spec.OnUnresolvedRefuse, Log: usageOf(f.Log()), Backlogs: map[string]apitype.Usage{}}
	if c.Spec.GivesUpBacklog() {
		out.OnUnresolved = spec.OnUnresolvedDeadLetter
	}
	for name, u := range f.Backlogs(c) {
		out.Backlogs[name] = usageOf(u)
	}
	return out
}

func usageOf(u retention.Usage) apitype.Usage {
	out := apitype.Usage{Bytes: u.Bytes, LimitBytes: u.Limit}
	if seconds, ok := u.SecondsLeft(); ok {
		out.CoversSeconds = new(math.Floor(seconds))
	}
	return out
}
