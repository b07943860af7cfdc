package api

import (
	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/storage/retention"
)

func outageOf(f *retention.Forecast, c fsm.ChannelInfo) *apitype.Outage {
	out := &apitype.Outage{
		OnUnresolved: spec.OnUnresolvedReject,
		Log:          f.Log().Response(),
		LogMaxBytes:  f.MaxBytes(),
		Backlogs:     map[string]apitype.Usage{},
	}
	if c.Spec.GivesUpBacklog() {
		out.OnUnresolved = spec.OnUnresolvedDeadLetter
	}
	for name, u := range f.Backlogs(c) {
		out.Backlogs[name] = u.Response()
	}
	return out
}
