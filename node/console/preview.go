package console

import (
	"cmp"
	"encoding/json"
	"strings"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
)

// output is what an emitter would send for one event.
type output struct {
	apitype.Preview
	Tokens   []token // of the data
	EventURL string  // empty for a sample
}

// outputs are the results of a spec's transforms. Note says why there are none, or too few.
type outputs struct {
	All  []output
	Note string
}

// outputsOf previews a channel's transforms. An error becomes the note, because the page is still useful without previews.
func (v *visit) outputsOf(channel string, req apitype.PreviewRequest) (out outputs) {
	if out.Note = v.Needs("consumer", channel); out.Note != "" {
		return out
	}

	previews, err := v.api.Preview(v.ctx, channel, req)
	if p, ok := client.AsProblem(err); ok {
		return outputs{Note: cmp.Or(p.Detail, p.Title)}
	}
	if err != nil {
		return outputs{Note: err.Error()}
	}

	if previews.Incomplete {
		out.Note = "Some emitters are missing because the preview reached its time or size limit."
	}
	for _, p := range previews.Previews {
		o := output{Preview: p}
		o.Tokens, _ = highlight([]byte(p.Data))
		if p.Position != nil {
			o.EventURL = eventPage(channel, *p.Position)
		}
		out.All = append(out.All, o)
	}
	return out
}

// tryEmitters shows what the emitters of a valid spec would do with the editor's sample, or else what their transforms build
// from recent events. It returns nil if every emitter sends every event as it is.
func (v *visit) tryEmitters(e *editor, body json.RawMessage) *outputs {
	const askForSample = "Enter a sample event to see what the emitters would send."

	req := apitype.PreviewRequest{Emitters: emittersToPreview(body, func(e *spec.Emitter) bool {
		return e.Transforms() || len(e.Types) > 0 || e.Filter != ""
	})}
	if len(req.Emitters) == 0 {
		return nil
	}

	data, eventType := strings.TrimSpace(e.Sample), strings.TrimSpace(e.SampleType)
	switch {
	case data == "" && eventType == "":
		req.Emitters = transformingEmitters(body)
		if e.Name == "" || len(req.Emitters) == 0 {
			return &outputs{Note: askForSample}
		}
	case data != "" && !json.Valid([]byte(data)):
		return &outputs{Note: "The sample data is not JSON."}
	default:
		req.Sample = &apitype.Sample{Type: eventType, Data: json.RawMessage(cmp.Or(data, "{}"))}
	}

	out := v.outputsOf(e.Preview.Name, req)
	if len(out.All) == 0 && out.Note == "" {
		out.Note = "No recent events match these emitters. " + askForSample
	}
	return &out
}

// transformingEmitters returns the emitters of a valid spec that have a transform.
func transformingEmitters(channel json.RawMessage) []apitype.PreviewEmitter {
	return emittersToPreview(channel, (*spec.Emitter).Transforms)
}

func emittersToPreview(channel json.RawMessage, include func(*spec.Emitter) bool) (all []apitype.PreviewEmitter) {
	var declared struct{ Emitters []spec.Emitter }
	if json.Unmarshal(channel, &declared) != nil {
		return nil
	}

	for _, e := range declared.Emitters {
		if !include(&e) {
			continue
		}

		t := e.Transformation()
		all = append(all, apitype.PreviewEmitter{
			Name:        e.Name,
			Types:       e.Types,
			Filter:      e.Filter,
			Transform:   t.Data,
			ContentType: t.ContentType,
			Path:        t.Path,
			HeaderFrom:  t.Headers,
			DeliverAt:   t.DeliverAt,
		})
	}
	return all
}
