package api

import (
	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/storage/retention"
)

func outageOf(f *retention.Forecast, c fsm.ChannelInfo) *apitype.Outage {
	out := &apitype.Outage{
		Log:         f.Log().Response(),
		LogMaxBytes: f.MaxBytes(),
		Backlogs:    map[string]apitype.Usage{},
	}
	for name, u := range f.Backlogs(c) {
		out.Backlogs[name] = u.Response()
	}
	return out
}
