package api

import (
	"context"
	"net/http"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
)

// compareChannels returns the response that a PUT would give for each spec that would change nothing. It omits all other
// specs, including invalid ones, whose own PUT reports the error. At the deadline it returns what it has so far.
//
// Like a PUT that changes nothing, it leaves no audit record and requires the admin role, because it can confirm a guess of
// a redacted value.
func (a channelAPI) compareChannels(r *http.Request, in body[apitype.CompareRequest]) (list[apitype.UnchangedChannels], *problem) {
	request, prob := in.decode()
	if prob != nil {
		return list[apitype.UnchangedChannels]{}, prob
	}

	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.readIndex(ctx); prob != nil {
		return list[apitype.UnchangedChannels]{}, prob
	}

	var unchanged []apitype.Applied
	compared := map[string]bool{}
	for _, text := range request.Channels {
		if cores.Step(ctx) != nil {
			break
		}

		// Drop a result that finished after the deadline, because its warnings may be wrong.
		if applied, ok := a.ifUnchanged(ctx, text, compared); ok && ctx.Err() == nil {
			unchanged = append(unchanged, applied)
		}
	}

	return listOf(apitype.UnchangedChannels{Unchanged: []apitype.Applied{}}, unchanged, itself), nil
}

// ifUnchanged reports whether a spec equals the stored one, and if so returns the response to its PUT. Such a spec needs no
// validation. Only the first spec of each name is compared, so that one request confirms no more guesses than a PUT.
func (a channelAPI) ifUnchanged(ctx context.Context, text []byte, compared map[string]bool) (apitype.Applied, bool) {
	if len(text) > maxSpecBytes {
		return apitype.Applied{}, false
	}

	edit, err := spec.ParseNamedJSON("", text)
	if err != nil || compared[edit.Name] || a.checkSettings(&edit) != nil {
		return apitype.Applied{}, false
	}
	compared[edit.Name] = true

	have, _ := a.machine.Channel(edit.Name)
	want, err := edit.WithKept(&have.Spec)
	if err != nil {
		return apitype.Applied{}, false
	}

	ch, same := a.machine.ChannelIs(want.Name, want.Canonical())
	if !same {
		return apitype.Applied{}, false
	}

	out := a.changeResponse(want.Name, command.ChannelResult{Index: ch.Index, Version: ch.Version})
	out.Warnings = a.warnings(ctx, &want)
	return out, true
}
