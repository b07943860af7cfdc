package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"

	"penstock/client/apitype"
)

// checkSelection requires that the list, the export and a dry run each find the events that a random selection means. All of
// the incident's events must have failed, and no job may have started yet.
func (in *incident) checkSelection() bool {
	s := apitype.Selector{Channel: incidentName, Emitter: incidentName}
	if in.oneIn(2) {
		s.Type = pick(in.dice, types...)
	}
	if in.level2 && (s.Type == "" || in.oneIn(2)) {
		s.Key = in.keyOf(in.IntN(incidentEvents))
	}

	want := 0
	for n := range incidentEvents {
		if (s.Type == "" || s.Type == incidentType(n)) && (s.Key == "" || s.Key == in.keyOf(n)) {
			want++
		}
	}

	var listed, exported, previewed int
	query := url.Values{"channel": {s.Channel}, "type": {s.Type}, "key": {s.Key}}
	maps.DeleteFunc(query, func(_ string, values []string) bool { return values[0] == "" })
	counted := in.until("a selection is counted", func(ctx context.Context) error {
		letters, err := in.anyClient().AllDeadLetters(ctx, query)
		if err != nil {
			return err
		}
		listed = 0
		for _, d := range letters {
			listed += cmp.Or(d.Selected, d.Events, 1)
		}

		export := in.anyClient().Do(ctx, http.MethodGet, "/v1/dlq/export", query, "", nil)
		if err := errorOf(export); err != nil {
			return err
		}
		exported = bytes.Count(export.Body, []byte("\n"))

		var preview apitype.JobPreview
		err = in.post(ctx, "/v1/jobs", apitype.JobRequest{Kind: apitype.JobDeadLetters, Selector: s, DryRun: true}, &preview)
		if err == nil && !preview.Complete {
			return fmt.Errorf("the dry run is incomplete: %+v", preview)
		}
		previewed = int(preview.Selected - preview.Along)
		return err
	})

	if counted && (listed != want || exported != want || previewed != want) {
		in.violation(in.Target, "%+v means %d events, but the list has %d, the export %d and a dry run %d", s, want, listed, exported, previewed)
	}
	return counted
}

func incidentType(n int) string { return types[n%len(types)] }

// keyOf gives each event its own key if the channel parks, because later events of a key would never fail there.
func (in *incident) keyOf(n int) string {
	const sharedKeys = 8
	if !in.channel.parks {
		n %= sharedKeys
	}
	return fmt.Sprint("k", n)
}
