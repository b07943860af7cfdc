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

// tryTransforms runs the transforms of a valid spec on the editor's sample, or else on recent events. It returns nil if the
// spec has none.
func (v *visit) tryTransforms(e *editor, body json.RawMessage) *outputs {
	req := apitype.PreviewRequest{Emitters: transformingEmitters(body)}
	const askForSample = "No recent events match these emitters. Enter sample data to see what they would send."

	switch sample := strings.TrimSpace(e.Sample); {
	case len(req.Emitters) == 0:
		return nil
	case sample == "" && e.Name == "":
		return &outputs{Note: askForSample}
	case sample == "":
	case !json.Valid([]byte(sample)):
		return &outputs{Note: "The sample data is not JSON."}
	default:
		req.Sample = &apitype.Sample{Data: json.RawMessage(sample)}
	}

	out := v.outputsOf(e.Preview.Name, req)
	if len(out.All) == 0 && out.Note == "" {
		out.Note = askForSample
	}
	return &out
}

// transformingEmitters returns the emitters of a valid spec that have a transform.
func transformingEmitters(channel json.RawMessage) (all []apitype.PreviewEmitter) {
	var declared struct{ Emitters []spec.Emitter }
	if json.Unmarshal(channel, &declared) != nil {
		return nil
	}

	for _, e := range declared.Emitters {
		if t := e.Transformation(); !t.Empty() {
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
	}
	return all
}
