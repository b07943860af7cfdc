package diagnose

import (
	"penstock/client/apitype"
	"penstock/internal/spec"
)

// bypassFindings reports the ways past a transform that the API would refuse today. They come from an earlier release, or from
// a restore.
func (v *view) bypassFindings() (all []apitype.Finding) {
	var specs []*spec.Channel
	for _, c := range v.deps.Machine.Channels() {
		specs = append(specs, &c.Spec)
	}

	for _, b := range spec.BypassesAmong(specs) {
		// An emitter has one finding of a kind, so its second bypass shows once the first is closed.
		if last := len(all) - 1; last >= 0 && all[last].Channel == b.Channel && all[last].Emitter == b.Emitter {
			continue
		}

		all = append(all, transformBypassed.of(apitype.Warning, apitype.Finding{
			Title:       "Data can bypass the transform of " + b.Channel + "/" + b.Emitter,
			Cause:       "That is because " + b.Cause(),
			Consequence: "A destination can see fields that the transform leaves out.",
			Remedy:      "To end this, " + b.Remedy() + ".",
			Command:     "penstock channel show " + b.Channel,
			Channel:     b.Channel,
			Emitter:     b.Emitter,
		}))
	}
	return all
}
