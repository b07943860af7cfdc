package api

import (
	"fmt"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// retryWindows returns, by emitter, how long the destinations of a channel must remember ids.
func (a channelAPI) retryWindows(c *spec.Channel) map[string]apitype.Duration {
	windows := map[string]apitype.Duration{}
	for i := range c.Emitters {
		windows[c.Emitters[i].Name] = apitype.Duration(c.Emitters[i].RetryWindow(a.scan))
	}
	return windows
}

// lateReplay returns a warning if an event with this stamp is older than the emitter's retry window.
func (a *backend) lateReplay(ref delivery.EmitterRef, accepted int64, scan time.Duration) (warnings []string) {
	e, ok := a.machine.Emitter(ref)
	window := e.Spec.RetryWindow(scan)
	if !ok || a.cluster.Now().UnixNano() <= a.machine.Calendar().Add(accepted, window.Duration()) {
		return nil
	}
	return []string{fmt.Sprintf("these events are older than the retry window of %s/%s, which is %s, so its destination may have "+
		"forgotten their ids and may process them again", e.Channel, e.Emitter, window)}
}

// lateLetters returns the warnings of lateReplay for the open dead letters among ids, one per emitter.
func (a deadLetterAPI) lateLetters(ids []string) (warnings []string) {
	for _, id := range ids {
		found := a.machine.FindLetter(id)
		if !found.Open {
			continue
		}

		// Ignore a read error, because the replay itself reports it.
		if it, err := a.reader.At(found.Letter.ChannelIndex, found.Letter.Position); err == nil {
			warnings = append(warnings, a.lateReplay(found.Letter.EmitterRef, it.Request.StampOf(it.I), a.scan)...)
		}
	}

	slices.Sort(warnings)
	return slices.Compact(warnings)
}
